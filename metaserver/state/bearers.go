package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// UntilRetired is the Revoke.Until of a revocation that RetireBearers may remove. It needs meta.ClusterV3.
const UntilRetired = math.MaxInt64

const (
	// issuerSkew is how far the clock of a control plane may lag behind the one that listed the workloads.
	issuerSkew = 3600e9 // nanoseconds
	// cutoffsPerRevocation is about how many cutoffs take the space of one revocation.
	cutoffsPerRevocation = 6
	// retireAtOnce bounds the revocations that one entry removes, beyond one for each running workload.
	retireAtOnce = 4096
)

// RetireBearers replaces the revocations of workloads that have ended by one record, which refuses
// the earlier tokens of all such workloads. It does nothing unless that saves space, and ends no
// session.
type RetireBearers struct {
	Drive  meta.DriveID
	Listed int64    // Unix nanoseconds, from before Live was listed
	Live   []uint64 // by HashBearer
}

// Wire codes the fields in order.
func (x *RetireBearers) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.I64(&x.Listed)
	wire.List(c, &x.Live, (*wire.Coder).U64)
}

// HashBearer stands for a value of meta.LabelBearer. A collision only keeps a revocation longer.
func HashBearer(bearer string) uint64 {
	mark := markOf(meta.LabelBearer, bearer)
	return binary.BigEndian.Uint64(mark[:])
}

// bearerCutoffs says, in Unix nanoseconds, up to which time of issue a drive refuses the tokens of
// each workload. No cutoff ever moves back.
type bearerCutoffs struct {
	Others int64
	Live   []bearerCutoff // ascending by Bearer
}

type bearerCutoff struct {
	Bearer uint64
	Cutoff int64
}

// Wire codes the fields in order.
func (x *bearerCutoffs) Wire(c *wire.Coder) {
	c.I64(&x.Others)
	wire.List(c, &x.Live, func(c *wire.Coder, e *bearerCutoff) {
		c.U64(&e.Bearer)
		c.I64(&e.Cutoff)
	})
}

func (x *bearerCutoffs) of(bearer uint64) int64 {
	i, live := slices.BinarySearchFunc(x.Live, bearer, func(e bearerCutoff, b uint64) int { return cmp.Compare(e.Bearer, b) })
	if live {
		return x.Live[i].Cutoff
	}
	return x.Others
}

// keyBearerCutoffs is restored and dropped with the drive's revocations, and sorts before them.
func keyBearerCutoffs(d meta.DriveID) []byte { return append(key64(spaceRevoked, uint64(d)), 0) }

// checkRetired leaves a user's token alone, even if it has a label with the name of meta.LabelBearer.
func checkRetired(v kv.View, d meta.DriveID, t *meta.TokenFacts) error {
	bearer := t.Labels[meta.LabelBearer]
	if bearer == "" || t.Labels[meta.LabelWorkload] == "" {
		return nil
	}
	var cutoffs bearerCutoffs
	if _, err := load(v, keyBearerCutoffs(d), &cutoffs); err != nil || t.Issued > cutoffs.of(HashBearer(bearer)) {
		return err
	}
	return errRevoked
}

func (x *RetireBearers) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	if err := CheckResident(tx, x.Drive); err != nil {
		return nil, err
	}
	var old bearerCutoffs
	if _, err := load(tx, keyBearerCutoffs(x.Drive), &old); err != nil {
		return nil, err
	}
	next := bearerCutoffs{Others: min(x.Listed, st.Now) - issuerSkew}
	if next.Others <= old.Others { // a delayed call, which may not know of the newest workloads
		return nil, nil
	}
	for _, bearer := range slices.Sorted(slices.Values(x.Live)) {
		next.Live = append(next.Live, bearerCutoff{bearer, old.of(bearer)})
	}
	covered, newest, err := next.coveredRevocations(tx, x.Drive)
	if err != nil || len(covered) == 0 || len(covered)*cutoffsPerRevocation < len(next.Live)-len(old.Live) {
		return nil, err
	}
	for _, k := range covered {
		tx.Delete(k)
	}
	next.Others = max(old.Others, newest) // no later than needed, in case the clocks are ahead
	store(tx, keyBearerCutoffs(x.Drive), &next)
	return nil, nil
}

// coveredRevocations returns the keys of revocations that x makes unnecessary, and the time of the newest.
func (x *bearerCutoffs) coveredRevocations(v kv.View, d meta.DriveID) (keys [][]byte, newest int64, _ error) {
	var bad error
	err := v.Scan(keyRevoked(d, [16]byte{}), kv.PrefixEnd(key64(spaceRevoked, uint64(d))), func(k, value []byte) bool {
		var r revocation
		bad = decode(bytes.Clone(value), &r)
		if bad == nil && r.Until == UntilRetired && r.At <= x.of(HashBearer(r.Tokens.Labels[meta.LabelBearer])) {
			keys, newest = append(keys, bytes.Clone(k)), max(newest, r.At)
		}
		return bad == nil && len(keys) < len(x.Live)+retireAtOnce
	})
	return keys, newest, cmp.Or(err, bad)
}
