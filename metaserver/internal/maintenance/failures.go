package maintenance

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// FailurePatience is how long a job must keep failing before it is reported.
const FailurePatience = 30 * time.Second

// Job names recurring work, for a drive or for the whole group.
type Job struct{ Name, Drive string }

// Failures remembers the jobs of a group whose last run failed. The zero value is ready for
// concurrent use, and a nil one remembers nothing.
type Failures struct {
	mu   sync.Mutex // leaf
	jobs map[Job]failure
}

type failure struct {
	first, last int64 // monotonic time
	err         error
}

// Note records the result of a run. Servers that are away or too old are reported by themselves.
func (f *Failures) Note(job Job, now int64, err error) {
	if f == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	err = ignoring(err, func(err error) bool {
		return Away(err) || slices.Contains([]errs.Kind{errs.NotLeader, errs.Unsupported, errs.Version}, errs.KindOf(err))
	})
	if err == nil {
		delete(f.jobs, job)
		return
	}
	if f.jobs == nil {
		f.jobs = map[Job]failure{}
	}
	known, ok := f.jobs[job]
	if !ok {
		known.first = now
	}
	f.jobs[job] = failure{known.first, now, err}
}

// Report lists the jobs whose failures span FailurePatience.
func (f *Failures) Report() (list []meta.FailingJob) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for job, failure := range f.jobs {
		if span := time.Duration(failure.last - failure.first); span >= FailurePatience {
			list = append(list, meta.FailingJob{Job: job.Name, Drive: job.Drive, For: span, Cause: failure.err.Error(), Hint: errs.HintOf(failure.err)})
		}
	}
	slices.SortFunc(list, func(a, b meta.FailingJob) int {
		return cmp.Or(cmp.Compare(a.Job, b.Job), cmp.Compare(a.Drive, b.Drive))
	})
	return list
}
