//go:build linux

package sharedpages

import (
	"errors"
	"slices"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
)

// The shares of a fixed content file belong to different drives, and all their readers wait for the same pages.
// So a READ never waits for the bandwidth limit of one drive, but tries the session of the next share.

// Source is the share whose session has planned a READ of the content mount. The zero Source stands for any other request.
type Source struct {
	session Session
	share   *share
}

// ErrLimited is the result of AtLimit.
var ErrLimited error = errs.E("kernel.content", errs.Again, "the drive is at its bandwidth limit", nil)

// AtLimit returns the error with which Session.ReadData fails at its drive's bandwidth limit, or nil if it should wait.
func (source Source) AtLimit() error {
	if source.share != nil && !source.share.Live {
		return ErrLimited
	}
	return nil
}

// leastLimited returns the share with a lease that has not met its limit for the longest time, or nil. The caller holds mu.
func (f *contentFile) leastLimited() (best *share) {
	for _, s := range f.shares {
		if s.leased && (best == nil || s.limitedAt.Before(best.limitedAt)) {
			best = s
		}
	}
	return best
}

// maxLimitPause is the longest pause after every share has met its limit.
const maxLimitPause = 100 * time.Millisecond

// ReadData fetches the bytes of a plan. After errs.NotExist the caller plans again, because the session may have ended.
func (source Source) ReadData(call Call, plan *core.FilePlan, dst []byte) (int, error) {
	n, err := source.read(call, plan, dst)
	select {
	case <-call.Cancel():
	default:
		if err != nil {
			err = errs.E("kernel.content", errs.NotExist, "", err)
		}
	}
	return n, err
}

// read tries the shares until it finds one that is not at its limit.
func (source Source) read(call Call, plan *core.FilePlan, dst []byte) (int, error) {
	p, tried := source.share.sharer.pages, []*share{}
	for began, current, currentPlan := time.Now(), source, plan; ; {
		n, err := current.session.ReadData(call, currentPlan, dst)
		if !errors.Is(err, ErrLimited) {
			return n, err
		}
		p.mu.Lock()
		current.share.limitedAt, tried = time.Now(), append(tried, current.share)
		var next *vote
		if s := source.share.file.leastLimited(); s != nil && !slices.Contains(tried, s) {
			next = s.newVote()
		}
		p.mu.Unlock()
		if next == nil {
			tried = tried[:0]
			select {
			case <-time.After(min(10*time.Millisecond+time.Since(began), maxLimitPause)):
			case <-call.Cancel():
				return 0, errs.E("kernel.content", errs.Interrupted, "", nil)
			}
			continue
		}
		// A share's version is one that has the fixed content, so its bytes are those of the first plan.
		next.ask(call.Cancel(), core.ReadFile{Off: plan.Off, Len: uint32(len(dst))})
		if next.plan != nil && versionOf(next.attr) == next.before.Version {
			current, currentPlan = Source{next.session, next.share}, next.plan
			continue
		}
		p.mu.Lock()
		next.share.limitedAt, tried = time.Now(), append(tried, next.share)
		p.mu.Unlock()
	}
}
