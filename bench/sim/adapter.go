package sim

import (
	"math/rand/v2"
	"slices"

	"agentdrive/metaserver/meta"

	client_core "agentdrive/fuseclient/core"
)

// adapter is a model of fuseclient/kernel and of the runner: it writes the
// core's answers to the device, late, carries out invalidations by rules C4 to
// C6 (pages.go), and sends frames.
//
//	Answer -> (daemon) written -> (kernel) applied
//
// Nothing orders the replies of two requests, nor a reply and a notification,
// but what the adapter does about it.
type adapter struct {
	k         *kernel
	rng       *rand.Rand
	seq       uint64 // of answers and invalidations
	lastOrder uint64 // of the last invalidation of something
	unwritten []*reply
	orders    []*order
	telling   map[uint64][]client_core.Inval                 // by token, until the core knows that it is done
	lookups   map[meta.Ino]uint64                            // as counted by the daemon; look-up only
	files     map[meta.Ino]*filePages                        // look-up only
	changed   map[meta.Ino]uint64                            // by own changes of names: seq of the answer; look-up only
	setting   map[meta.Ino]int                               // own SETATTRs open; look-up only
	asked     map[client_core.ReqID]func(client_core.Answer) // own requests; look-up only
	invals    int                                            // invalidations in flight
	applying  []*reply                                       // written, and not applied by the kernel
	listings  []*reply                                       // of them, of READDIRPLUS
	out       []outFrame                                     // to the servers
	sending   bool
}

// reply is an answer on its way to the kernel.
type reply struct {
	x    *call
	a    client_core.Answer
	at   int64 // from which the lifetimes count
	seq  uint64
	drop *drop // pages to be forgotten when it is written

	awaited []*drop // see waitsForDrops
}

// order is an invalidation. It waits until every reply up to seq is written.
type order struct {
	seq   uint64
	items []client_core.Inval
	fn    func() // nil once it has begun
}

func newAdapter(k *kernel) *adapter {
	return &adapter{
		k: k, rng: k.c.w.rand(k.c.name + " adapter"),
		telling: map[uint64][]client_core.Inval{}, asked: map[client_core.ReqID]func(client_core.Answer){},
		lookups: map[meta.Ino]uint64{}, files: map[meta.Ino]*filePages{}, changed: map[meta.Ino]uint64{}, setting: map[meta.Ino]int{},
	}
}

func (ad *adapter) rule() Rule { return ad.k.c.w.rule }

func (ad *adapter) idle() bool {
	return len(ad.unwritten) == 0 && len(ad.applying) == 0 && ad.invals == 0
}

// delay is how long a step takes: little, now and then much.
func (ad *adapter) delay() int64 {
	n := ad.rng.IntN(16)
	if ad.k.c.w.plan.Slow {
		n /= 3
	}
	switch n {
	case 0:
		if ad.k.c.w.plan.Slow && ad.rng.IntN(3) == 0 {
			return span(ad.rng, 40*ms, 200*ms)
		}
		return span(ad.rng, 1*ms, 40*ms)
	case 1, 2:
		return span(ad.rng, 100*us, 3*ms)
	}
	return span(ad.rng, 0, 100*us)
}

// apply is how long the kernel takes for a reply. Rule M6 needs it to be
// shorter than the way of a message to another mount and back.
func (ad *adapter) apply() int64 {
	rare := 8
	if ad.k.c.w.plan.Slow {
		rare = 2
	}
	if ad.rng.IntN(rare) == 0 {
		return span(ad.rng, 100*us, 600*us)
	}
	return span(ad.rng, 0, 20*us)
}

// applyOf is apply, for longer where the kernel meets an inode for the first
// time: nothing else can be said about it meanwhile.
func (ad *adapter) applyOf(r *reply) int64 {
	_, lookup := r.x.op.(*meta.Lookup)
	if e, ok := r.a.Result.(*meta.EntryResult); ok && lookup && ad.k.refs[e.Attr.Ino] == nil && ad.k.c.w.plan.Slow && ad.rng.IntN(4) == 0 {
		return span(ad.rng, 1*ms, 30*ms)
	}
	return ad.apply()
}

// soon lets the daemon do something, not while it is stopped, never once dead.
func (ad *adapter) soon(d int64, fn func()) {
	ad.k.c.w.after(d, func() {
		if !ad.k.dead {
			ad.k.c.daemon(fn)
		}
	})
}

// request takes an upcall.
func (ad *adapter) request(x *call) {
	if ad.rule() == NotifyAlone && ad.invals > 0 {
		ad.soon(500*us, func() { ad.request(x) })
		return
	}
	ad.enter(x)
	if op, ok := x.op.(*meta.SetAttr); ok {
		ad.setting[op.Ino]++
	}
	if op, ok := x.op.(client_core.WriteFile); ok && op.Writeback && ad.k.c.w.plan.twins {
		(&writeback{ad, x, op}).attempt()
		return
	}
	x.sent = true
	ad.k.c.post(client_core.Request{ID: x.id, Op: x.op})
}

// answered takes an answer of the core, among the effects of its step.
func (ad *adapter) answered(x *call, a client_core.Answer) {
	if op, ok := x.op.(client_core.WriteFile); ok && !op.Writeback && ad.forgetting(op.Ino) {
		ad.k.c.w.driven += uint64(len(op.Data))
	}
	ad.seq++
	a.Cache, a.Lives = ad.rule().lifetimes(ad.k.c, x, a)
	r := &reply{x: x, a: a, at: ad.k.c.w.now, seq: ad.seq}
	ad.unwritten = append(ad.unwritten, r)
	ad.leaves(r)
	ad.changes(r)
	if op, ok := x.op.(client_core.WriteFile); ok && op.Writeback && a.Err != nil {
		ad.losePages(r, op)
		return
	}
	ad.soon(ad.delay(), func() { ad.write(r) })
}

// forgetting reports whether the core waits until something of an inode is forgotten.
func (ad *adapter) forgetting(ino meta.Ino) bool {
	for _, items := range ad.telling {
		if slices.ContainsFunc(items, func(it client_core.Inval) bool { return it.Ino == ino }) {
			return true
		}
	}
	return false
}

// count notes the references that a reply gives, before it is written.
func (ad *adapter) count(res any) {
	switch x := res.(type) {
	case *meta.EntryResult:
		ad.lookups[x.Attr.Ino]++
	case *meta.DirResult:
		if x.Plus {
			for i := range x.Entries {
				ad.lookups[x.Entries[i].Attr.Ino]++
			}
		}
	}
}

// forget carries a FORGET to the daemon.
func (ad *adapter) forget(ino meta.Ino, n uint64) {
	ad.soon(ad.delay(), func() {
		ad.lookups[ino] -= n
		ad.k.c.post(client_core.Forget{Ino: ino, N: n})
	})
}

// tell carries an event without an answer to the core.
func (ad *adapter) tell(ev client_core.Event) {
	ad.soon(0, func() { ad.k.c.post(ev) })
}

// write gives a reply to the kernel.
func (ad *adapter) write(r *reply) {
	w := ad.k.c.w
	if ad.waitsForDrops(r) {
		return
	}
	if ad.ahead(r) {
		ad.soon(50*us, func() { ad.write(r) })
		return
	}
	ad.age(r)
	ad.zeroStaleTimeouts(r)
	ad.distrust(r)
	ad.count(r.a.Result)
	for i, u := range ad.unwritten {
		if u == r {
			ad.unwritten = append(ad.unwritten[:i:i], ad.unwritten[i+1:]...)
			break
		}
	}
	ad.withdraw(r)
	ad.expireChanged(r)
	for _, ino := range r.a.Stale { // rule C11
		ad.k.invalInode(ino, true, 0, 0, func(bool) {})
	}
	ad.applying = append(ad.applying, r)
	list := false
	if d, ok := r.x.op.(*meta.ReadDir); ok && d.Plus {
		list = true
		ad.listings = append(ad.listings, r)
	}
	w.after(ad.applyOf(r), func() {
		ad.age(r) // the least that the adapter's margin takes off
		ad.applying = without1(ad.applying, r)
		if op, ok := r.x.op.(*meta.SetAttr); ok {
			ad.setting[op.Ino]--
		}
		if list {
			ad.listings = without1(ad.listings, r)
		}
		if !ad.k.dead {
			w.note("%s reply %d", ad.k.c.name, r.x.id)
			ad.k.finish(r.x, r.a)
		} else {
			ad.k.finish(r.x, gone())
		}
	})
	ad.settled(r)
	ad.passOrders()
}

func without1[T comparable](list []T, x T) []T {
	for i, y := range list {
		if y == x {
			return append(list[:i:i], list[i+1:]...)
		}
	}
	return list
}

// age takes the time since the answer, or since its last call, off the lifetimes.
func (ad *adapter) age(r *reply) {
	if ad.rule() == FullLifetimes {
		return
	}
	past := client_core.Time(ad.k.c.w.now - r.at)
	r.at = ad.k.c.w.now
	shorten := func(c *client_core.Cache) {
		c.Entry, c.Attr = max(c.Entry-past, 0), max(c.Attr-past, 0)
	}
	shorten(&r.a.Cache)
	for i := range r.a.Lives {
		shorten(&r.a.Lives[i])
	}
}

// zeroStaleTimeouts zeroes the cache timeouts that an invalidation or a change by this
// mount has superseded, and those of attributes whose pages are about to be dropped. No
// attributes may be cached while this mount has a SETATTR in flight: Linux discards its
// reply if other replies arrived meanwhile, and would keep theirs.
func (ad *adapter) zeroStaleTimeouts(r *reply) {
	one := func(dir meta.Ino, name string, ino meta.Ino, c *client_core.Cache) {
		_, own := r.x.op.(*meta.SetAttr)
		if ad.pagesPending(ino) && ad.rule() != EarlyAttr || ad.changed[ino] > r.seq ||
			!own && ad.setting[ino] > 0 && ad.rule() != AttrBesideSetattr {
			c.Attr = 0
		}
		for _, o := range ad.orders {
			if o.seq < r.seq || ad.rule() == NoBarrier {
				continue
			}
			for i := range o.items {
				switch it := &o.items[i]; {
				case it.Epoch, it.Dir == dir && dir != 0 && it.Name == name:
					c.Entry = 0
				case it.Ino == ino && ino != 0:
					c.Attr = 0
				}
			}
		}
	}
	var dir, ino meta.Ino
	name := ""
	switch op := r.x.op.(type) {
	case *meta.Lookup:
		dir, name = op.Parent, op.Name
	case *meta.Make:
		dir, name = op.Parent, op.Name
	case *meta.Link:
		dir, name = op.Parent, op.Name
	}
	switch x := r.a.Result.(type) {
	case *meta.EntryResult:
		ino = x.Attr.Ino
	case *meta.AttrResult:
		ino = x.Attr.Ino
	case *meta.DirResult:
		for i := range r.a.Lives {
			one(r.x.op.(*meta.ReadDir).Dir, x.Entries[i].Name, x.Entries[i].Attr.Ino, &r.a.Lives[i])
		}
		return
	}
	one(dir, name, ino, &r.a.Cache)
}

func (ad *adapter) passOrders() {
	oldest := ^uint64(0)
	for _, u := range ad.unwritten {
		if _, data := u.x.op.(client_core.ReadFile); !data && len(u.awaited) == 0 { // both may wait for the servers
			oldest = min(oldest, u.seq)
		}
	}
	for _, o := range ad.orders {
		if fn := o.fn; fn != nil && o.seq < oldest {
			o.fn = nil
			ad.soon(0, fn)
		}
	}
}

// issue lets fn run when all replies answered so far are written.
func (ad *adapter) issue(items []client_core.Inval, fn func()) *order {
	ad.seq++
	o := &order{seq: ad.seq, items: items}
	if len(items) > 0 {
		ad.lastOrder = ad.seq
	}
	o.fn = func() {
		ad.orders = without1(ad.orders, o)
		fn()
	}
	ad.orders = append(ad.orders, o)
	ad.passOrders()
	return o
}

// invalidate carries out an effect of the core: every reply whose answer came
// before is written first (rule C4).
func (ad *adapter) invalidate(ef client_core.Invalidate) {
	ad.invals++
	items := append([]client_core.Inval(nil), ef.Items...)
	ad.telling[ef.Token] = items
	run := func() { ad.carryOut(items, ef.Token) }
	if ad.rule() == NoBarrier {
		ad.soon(0, run)
		return
	}
	ad.issue(items, run)
}

// told counts what a notification waits for.
type told struct {
	left int
	done func()
}

func (t *told) one() {
	if t.left--; t.left == 0 {
		t.done()
	}
}

// carryOut tells the kernel. A name waits for the lock of its directory; it is
// not waited for once a new epoch has begun.
func (ad *adapter) carryOut(items []client_core.Inval, token uint64) {
	k := ad.k
	t := &told{left: 1, done: func() {
		ad.soon(ad.delay(), func() {
			ad.invals--
			delete(ad.telling, token)
			k.c.post(client_core.Invalidated{Token: token})
		})
	}}
	for i := range items {
		it := items[i]
		t.left++
		switch {
		case it.Epoch:
			k.c.checkEpoch()
			ad.soon(ad.apply(), func() { ad.settleListings(func() { k.c.w.note("%s epoch", k.c.name); k.incEpoch(); t.one() }) })
		case it.Dir != 0:
			over, epoch := false, k.epoch
			one := func() {
				if !over {
					over = true
					t.one()
				}
			}
			ad.soon(ad.apply(), func() {
				k.c.w.note("%s invalidates %s in %d", k.c.name, it.Name, it.Dir)
				k.invalEntry(dentry{it.Dir, it.Name}, one)
			})
			ad.untilEpoch(epoch, k.c.w.now+hangsAfter, &over, one)
		case it.Drain && ad.rule() != dbLeaseWithoutDrain:
			ad.soon(ad.apply(), func() { ad.invalInode(it.Ino, false, 0, ^uint32(0), t.one) })
		case it.Attr:
			ad.soon(ad.apply(), func() { ad.invalInode(it.Ino, true, 0, 0, t.one) })
		default:
			off, end := uint32(it.Off/unit), ^uint32(0)
			if it.Len > 0 {
				end = uint32((it.Off + it.Len + unit - 1) / unit)
			}
			ad.soon(ad.apply(), func() { ad.dropPages(it.Ino, pageSpan{off, end}, nil, t.one) })
		}
	}
	t.one()
}

// hangsAfter is how long a name may wait for its directory's lock before a new
// epoch is begun instead.
const hangsAfter = 10 * ms

// untilEpoch ends the wait for a name when a new epoch begins, and begins one
// when it hangs: the core does not know of every lock that an own request holds.
func (ad *adapter) untilEpoch(epoch uint64, hung int64, over *bool, fn func()) {
	switch k := ad.k; {
	case *over || !k.c.incEpoch:
		return
	case k.epoch != epoch:
		fn()
		return
	case k.c.w.now >= hung:
		ad.settleListings(func() { k.c.w.note("%s epoch for a name that hangs", k.c.name); k.incEpoch() })
	}
	ad.soon(1*ms, func() { ad.untilEpoch(epoch, hung, over, fn) })
}

// settleListings waits until written replies of READDIRPLUS are applied: the
// kernel gives their names the epoch of that moment.
func (ad *adapter) settleListings(fn func()) {
	if len(ad.listings) == 0 || ad.rule() == EpochBesideListing {
		fn()
		return
	}
	ad.soon(100*us, func() { ad.settleListings(fn) })
}

// invalInode is the notification. An inode that the kernel does not know may be
// in a reply that it is still applying: it is told again while the daemon counts
// references.
func (ad *adapter) invalInode(ino meta.Ino, attr bool, off, end uint32, done func()) {
	k := ad.k
	k.c.w.note("%s invalidates %d attr %v %d-%d", k.c.name, ino, attr, off, end)
	k.invalInode(ino, attr, off, end, func(ok bool) {
		if !ok && ad.lookups[ino] > 0 && ad.rule() != NoRetry {
			ad.soon(200*us, func() { ad.invalInode(ino, attr, off, end, done) })
			return
		}
		done()
	})
}

// outFrame is a frame on its way to a stream.
type outFrame struct {
	conn *conn
	send func()
	tell bool // of own operations
}

// send puts a frame on the wire. What others learn of own operations must not
// be ahead of what this kernel tells (rule M6): before a log or an ack every
// reply answered so far is written.
func (ad *adapter) send(f outFrame) {
	if ad.rule() == LogBeforeReply {
		f.send()
		return
	}
	ad.out = append(ad.out, f)
	ad.pump()
}

func (ad *adapter) pump() {
	for len(ad.out) > 0 && !ad.sending {
		tells := false
		for _, f := range ad.out {
			tells = tells || f.tell
		}
		if tells {
			ad.sending = true
			n := len(ad.out)
			ad.issue(nil, func() {
				ad.sending = false
				batch := ad.out[:n:n]
				ad.out = ad.out[n:]
				for _, f := range batch {
					f.send()
				}
				ad.pump()
			})
			return
		}
		batch := ad.out
		ad.out = nil
		for _, f := range batch {
			f.send()
		}
	}
}
