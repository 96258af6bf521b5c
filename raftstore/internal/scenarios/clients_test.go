package scenarios

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"strconv"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

const prefix = "r"

func keyName(k int) string { return prefix + strconv.Itoa(k) }

var all = raftstore.Range{Prefix: prefix}

// run is the shared state of a running scenario.
type run struct {
	*history
	c    *raftstoretest.Cluster
	stop context.Context

	outsiders map[string]store

	leaseMu sync.Mutex
	leaseNo map[raftstore.LeaseID]int
	granted int

	holdMu sync.Mutex
	holder *raftstore.Held
	freed  bool // the holder has begun to release it
}

func (r *run) cell(kv raftstore.KV) cell {
	n, err := strconv.Atoi(string(kv.Value))
	if err != nil || n == 0 {
		r.reportViolation("%s has value %q, which nobody put", kv.Key, kv.Value)
	}

	c := cell{Val: n, Mod: kv.Mod, Count: kv.Version}
	if kv.Lease != 0 {
		r.leaseMu.Lock()
		c.Lease = r.leaseNo[kv.Lease]
		r.leaseMu.Unlock()
	}

	return c
}

func keyNumber(key string) int {
	n, _ := strconv.Atoi(key[len(prefix):])
	return n
}

// recordOperation runs f and adds its request and response to the history.
func (r *run) recordOperation(client int, s store, in request, f func(*request) (answer, error)) error {
	in.Node = s.Stats().Name
	call := r.clock.Add(1)
	out, err := f(&in)
	ret := r.clock.Add(1)
	r.mu.Lock()
	defer r.mu.Unlock()

	r.Tried++
	switch {
	case err == nil:
		r.Done++
	case errors.Is(err, raftstore.ErrUnknownOutcome):
		r.Lost++
		if in.Kind == txn && len(in.Then) == 0 {
			break // a read
		}
		out, ret = answer{Unknown: true}, 0
	case errors.Is(err, raftstore.ErrConflict) && len(in.If) > 0 && in.Say != "Update":
		r.Done++
		out, err = answer{No: true, Seen: out.Seen}, nil
		if len(out.Seen) < len(in.Read) {
			in.Read = nil
		}
	case errors.Is(err, raftstore.ErrNoLease):
		r.Done++
		out, err = answer{NoLease: true}, nil
	default:
		for _, w := range in.Then {
			if w.Val != 0 {
				r.Never = append(r.Never, w.Val)
			}
		}
		return err
	}

	r.Ops = append(r.Ops, operation{Client: client, Call: call, Return: ret, In: in, Out: out})
	return err
}

// client does random operations through random nodes and outsiders until the run stops.
type client struct {
	*run
	id    int
	rng   *rand.Rand
	n     int
	lease *raftstore.Lease
	no    int // its number
	holds int // the key that it has put on its lease
}

func (c *client) value() int {
	c.n++
	return c.id*100_000 + c.n
}

func (c *client) key() int { return 1 + c.rng.Intn(keys) }

// twoKeys returns two keys in order.
func (c *client) twoKeys() (int, int) {
	a := 1 + c.rng.Intn(keys-1)
	return a, a + 1 + c.rng.Intn(keys-a)
}

func (c *client) loop() {
	for c.stop.Err() == nil {
		s := c.pickStore(c.rng)
		if s == nil {
			time.Sleep(5 * time.Millisecond)
			continue
		}

		ctx, cancel := context.WithTimeout(c.stop, time.Duration(100+c.rng.Intn(1500))*time.Millisecond)
		err := c.runRandomOperation(ctx, s)
		cancel()

		pause := time.Duration(5+c.rng.Intn(40)) * time.Millisecond
		if err != nil {
			pause += 50 * time.Millisecond
		}

		time.Sleep(pause)
	}
}

func (c *client) runRandomOperation(ctx context.Context, s store) error {
	switch k := c.rng.Intn(100); {
	case k < 20:
		return c.get(ctx, s)
	case k < 40:
		return c.put(ctx, s)
	case k < 45:
		key := c.key()
		return c.recordOperation(c.id, s, request{Kind: txn, Say: "Delete", Then: []write{{Key: key}}},
			func(*request) (answer, error) {
				rev, err := s.Delete(ctx, keyName(key))
				return answer{Rev: rev}, err
			})
	case k < 48:
		a, b := c.twoKeys()
		return c.recordOperation(c.id, s, request{Kind: txn, Say: "DeleteRange", Then: deletes(a, b)},
			func(*request) (answer, error) {
				n, rev, err := s.DeleteRange(ctx, raftstore.Range{From: keyName(a), To: keyName(b + 1)})
				return answer{Rev: rev, Gone: n, HasGone: true}, err
			})
	case k < 56:
		return c.cas(ctx, s)
	case k < 64:
		return c.txn(ctx, s)
	case k < 72:
		return c.update(ctx, s)
	case k < 80:
		return c.list(ctx, s)
	case k < 96:
		return c.useLease(ctx, s)
	case k < 99:
		if c.Seed%3 == 0 {
			return c.compactHistory(ctx, s)
		}
		return c.get(ctx, s)
	default:
		rev := s.Revision() // of another node's copy
		for _, o := range c.c.Stores() {
			rev = max(rev, o.Revision())
		}
		if err := s.WaitRevision(ctx, rev); err == nil && s.Revision() < rev {
			c.reportViolation("%s is at revision %d after it was waited for to be at %d",
				s.Stats().Name, s.Revision(), rev)
		}
		return nil
	}
}

// compactHistory saves the states that it is about to discard, and compacts.
func (c *client) compactHistory(ctx context.Context, s store) error {
	if !c.compact.TryLock() { // blocking on a Mutex would stall virtual time
		return c.get(ctx, s)
	}
	defer c.compact.Unlock()

	past := &c.Past
	if past.Oldest == 0 {
		past.Node, past.Oldest = "what was compacted", 1
	}

	to := max(s.Revision(), 30) - uint64(c.rng.Intn(20))
	for rev := past.Oldest + uint64(len(past.States)); rev <= to; rev++ {
		st, err := c.readAllKeys(ctx, s, all, raftstore.AtRevision(rev))
		if err != nil {
			return err
		}
		past.States = append(past.States, st)
	}

	if to > s.Revision() {
		return nil
	}

	c.count("compactions")
	return s.Compact(ctx, to)
}

func deletes(a, b int) (out []write) {
	for k := a; k <= b; k++ {
		out = append(out, write{Key: k})
	}
	return out
}

func (c *client) read(ctx context.Context, s store, key int) (cell, error) {
	kv, err := s.Get(ctx, keyName(key))
	if errors.Is(err, raftstore.ErrNotFound) {
		return cell{}, nil
	}
	if err != nil {
		return cell{}, err
	}
	return c.cell(kv), nil
}

func (c *client) get(ctx context.Context, s store) error {
	key := c.key()
	return c.recordOperation(c.id, s, request{Kind: txn, Say: "Get", Read: []int{key}}, func(*request) (answer, error) {
		have, err := c.read(ctx, s, key)
		return answer{Seen: []cell{have}}, err
	})
}

func (c *client) put(ctx context.Context, s store) error {
	w := write{Key: c.key(), Val: c.value()}
	return c.recordOperation(c.id, s, request{Kind: txn, Say: "Put", Then: []write{w}}, func(*request) (answer, error) {
		rev, err := s.Put(ctx, keyName(w.Key), []byte(strconv.Itoa(w.Val)))
		if err == nil && s.Revision() < rev { // read-your-writes on the same node
			c.reportViolation("Put through %s was told revision %d; its copy is at %d",
				s.Stats().Name, rev, s.Revision())
		}
		return answer{Rev: rev}, err
	})
}

// cas reads a key and writes it if its value, or its revision, is unchanged.
func (c *client) cas(ctx context.Context, s store) error {
	w := write{Key: c.key(), Val: c.value(), KeepsLease: true}
	have, err := c.read(ctx, s, w.Key)
	if err != nil {
		return err
	}

	in := request{Kind: txn, Say: "Put if", If: []cond{{Key: w.Key, Want: have.Val}}, Then: []write{w}}
	opt := raftstore.IfRevision(have.Mod)
	if have.Val != 0 && c.rng.Intn(2) == 0 {
		opt = raftstore.If(raftstore.Cond{
			Key:   keyName(w.Key),
			Field: raftstore.Value,
			Bytes: []byte(strconv.Itoa(have.Val)),
		})
	}

	time.Sleep(time.Duration(c.rng.Intn(20)) * time.Millisecond) // let other clients interleave
	return c.recordOperation(c.id, s, in, func(*request) (answer, error) {
		rev, err := s.Put(ctx, keyName(w.Key), []byte(strconv.Itoa(w.Val)), opt)
		return answer{Rev: rev}, err
	})
}

// txn reads two keys and writes them if one of them is unchanged.
func (c *client) txn(ctx context.Context, s store) error {
	a, b := c.twoKeys()
	have, err := c.read(ctx, s, a)
	if err != nil {
		return err
	}

	in := request{
		Kind: txn,
		Say:  "Txn",
		If:   []cond{{Key: a, Want: have.Val}},
		Read: []int{a, b},
		Then: []write{{Key: a, Val: c.value()}, {Key: b, Val: c.value()}},
	}
	if c.rng.Intn(3) == 0 {
		in.Then[1].Val = 0
	}

	t := raftstore.Txn{If: []raftstore.Cond{{Key: keyName(a), Number: have.Mod}}}
	for _, k := range in.Read {
		t.Then = append(t.Then, raftstore.Op{Kind: raftstore.GetKey, Key: keyName(k)})
	}

	t.Else = t.Then
	for _, w := range in.Then {
		o := raftstore.Op{Kind: raftstore.DeleteKey, Key: keyName(w.Key)}
		if w.Val != 0 {
			o.Kind, o.Value = raftstore.PutKey, []byte(strconv.Itoa(w.Val))
		}
		t.Then = append(t.Then[:len(t.Then):len(t.Then)], o)
	}

	return c.recordOperation(c.id, s, in, func(*request) (answer, error) {
		res, err := s.Txn(ctx, t)
		if err != nil {
			return answer{}, err
		}

		out := answer{No: !res.Succeeded, Rev: res.Revision}
		for i := range in.Read {
			var have cell
			for _, kv := range res.Results[i].KVs {
				have = c.cell(kv)
			}
			out.Seen = append(out.Seen, have)
		}

		return out, nil
	})
}

// update reads two keys, or all, and writes one of them.
func (c *client) update(ctx context.Context, s store) error {
	a, b := c.twoKeys()
	w := write{Key: b, Val: c.value(), KeepsLease: true}
	ranged := c.rng.Intn(3) == 0
	return c.recordOperation(c.id, s, request{
		Kind: txn,
		Say:  "Update",
		Then: []write{w},
	}, func(in *request) (answer, error) {
		var saw []cell
		rev, err := s.Update(ctx, func(tx *raftstore.Tx) error {
			in.If, in.Read, saw = nil, nil, nil
			got := map[int]cell{}
			if ranged {
				for kv := range tx.Range(all) {
					got[keyNumber(kv.Key)] = c.cell(kv)
				}
			}

			for k := 1; k <= keys; k++ {
				if !ranged && k != a && k != b {
					continue
				}

				if !ranged {
					switch kv, err := tx.Get(keyName(k)); {
					case err == nil:
						got[k] = c.cell(kv)
					case !errors.Is(err, raftstore.ErrNotFound):
						return err
					}
				}

				in.Read, saw = append(in.Read, k), append(saw, got[k])
				in.If = append(in.If, cond{Key: k, Want: got[k].Val})
			}

			time.Sleep(time.Duration(c.n%7) * time.Millisecond)
			tx.Put(keyName(w.Key), []byte(strconv.Itoa(w.Val)))
			return nil
		})

		return answer{Rev: rev, Seen: saw}, err
	})
}

func (c *client) list(ctx context.Context, s store) error {
	in := request{Kind: txn, Say: "Range", Read: []int{1, 2, 3, 4, 5}}
	return c.recordOperation(c.id, s, in, func(*request) (answer, error) {
		st, err := c.readAllKeys(ctx, s, all)
		return answer{Seen: st[1:]}, err
	})
}

func (r *run) readAllKeys(
	ctx context.Context, s store, rg raftstore.Range, opts ...raftstore.ReadOption,
) (st [keys + 1]cell, err error) {
	for kv, err := range s.Range(ctx, rg, opts...) {
		if err != nil {
			return st, err
		}
		st[keyNumber(kv.Key)] = r.cell(kv)
	}
	return st, nil
}

// useLease does a lease operation: grant, attach a key, write fenced by that key, or revoke.
func (c *client) useLease(ctx context.Context, s store) error {
	if c.lease != nil {
		select {
		case <-c.lease.Done():
			c.count("leases lost")
			c.lease = nil
		default:
		}
	}

	if c.lease == nil {
		c.leaseMu.Lock()
		full := c.granted == leases
		if !full {
			c.granted++
			c.no = c.granted
		}
		c.leaseMu.Unlock()

		if full {
			return c.get(ctx, s)
		}

		// From now on the lease may expire at any time, or never.
		expires := operation{
			Client: 90 + c.no,
			Call:   c.clock.Add(1),
			In:     request{Kind: expire, Lease: c.no},
			Out:    answer{Unknown: true},
		}

		err := c.recordOperation(c.id, s, request{
			Kind:  grant,
			Say:   "Grant",
			Lease: c.no,
		}, func(*request) (answer, error) {
			l, err := s.Grant(ctx, time.Second)
			if err == nil {
				c.lease, c.holds = l, 0
				c.leaseMu.Lock()
				c.leaseNo[l.ID()] = c.no
				c.leaseMu.Unlock()
			}
			return answer{}, err
		})

		if err == nil {
			c.mu.Lock()
			c.Ops = append(c.Ops, expires)
			c.mu.Unlock()
		}

		return err
	}

	switch k := c.rng.Intn(10); {
	case c.holds == 0 || k == 0:
		w := write{Key: c.key(), Val: c.value(), Lease: c.no}
		return c.recordOperation(c.id, s, request{Kind: txn, Say: "Put on lease", Then: []write{w}},
			func(*request) (answer, error) {
				rev, err := s.Put(ctx, keyName(w.Key), []byte(strconv.Itoa(w.Val)), raftstore.OnLease(c.lease.ID()))
				if err == nil {
					c.holds = w.Key
				}
				return answer{Rev: rev}, err
			})
	case k < 9: // fenced: as long as the key is on the lease
		w := write{Key: c.key(), Val: c.value()}
		w.KeepsLease = w.Key == c.holds
		in := request{
			Kind: txn,
			Say:  "Put fenced",
			If:   []cond{{Key: c.holds, Lease: true, Want: c.no}},
			Then: []write{w},
		}

		return c.recordOperation(c.id, s, in, func(*request) (answer, error) {
			fence := raftstore.Cond{Key: keyName(c.holds), Field: raftstore.OfLease, Number: uint64(c.lease.ID())}
			rev, err := s.Put(ctx, keyName(w.Key), []byte(strconv.Itoa(w.Val)), raftstore.If(fence))
			switch {
			case err == nil:
				c.count("fenced writes")
			case errors.Is(err, raftstore.ErrConflict):
				c.count("fenced writes refused")
				c.holds = 0
			}

			return answer{Rev: rev}, err
		})
	default:
		l := c.lease
		c.lease = nil
		return c.recordOperation(c.id, s, request{
			Kind:  end,
			Say:   "Revoke",
			Lease: c.no,
		}, func(*request) (answer, error) {
			return answer{Unknown: true}, l.Revoke(ctx) // also succeeds if the lease had expired
		})
	}
}

// locker acquires the lock, makes a fenced write and releases it. It checks mutual exclusion and that tokens increase.
func (r *run) locker(rng *rand.Rand) {
	for r.stop.Err() == nil {
		s := r.pickStore(rng)
		if s == nil {
			time.Sleep(10 * time.Millisecond)
			continue
		}

		ctx, cancel := context.WithTimeout(r.stop, 4*time.Second)
		h, err := s.Lock(ctx, "lock")
		if err == nil {
			r.holdLock(ctx, h, s, rng)
		}

		cancel()
		time.Sleep(time.Duration(20+rng.Intn(100)) * time.Millisecond)
	}
}

func (r *run) holdLock(ctx context.Context, h *raftstore.Held, s store, rng *rand.Rand) {
	r.holdMu.Lock()
	if r.holder != nil && !r.freed {
		select {
		case <-r.holder.Done():
		default:
			r.reportViolation("a lock is held twice: with tokens %d and %d", r.holder.Token(), h.Token())
		}
		if r.holder.Token() >= h.Token() {
			r.reportViolation("after a holder with token %d comes one with %d", r.holder.Token(), h.Token())
		}
	}

	r.holder, r.freed = h, false
	r.holdMu.Unlock()
	r.count("locks")

	for range 1 + rng.Intn(3) {
		_, err := s.Put(ctx, "fenced", []byte(fmt.Sprint(h.Token())), raftstore.If(h.Fence()))
		if err == nil {
			r.count("writes under a lock")
		}
		time.Sleep(time.Duration(rng.Intn(30)) * time.Millisecond)
	}

	if rng.Intn(4) == 0 {
		select { // keeps it until it is lost
		case <-h.Done():
			return
		case <-r.stop.Done():
		}
	}

	r.holdMu.Lock()
	if r.holder == h {
		r.freed = true
	}
	r.holdMu.Unlock()

	_ = h.Release(ctx)
}

// watcher watches all keys on one node, again and again.
func (r *run) watcher(name string, rng *rand.Rand) {
	for r.stop.Err() == nil {
		s := r.storeNamed(name)
		if s == nil || s.Err() != nil {
			time.Sleep(20 * time.Millisecond)
			continue
		}

		var opts []raftstore.WatchOption
		if rng.Intn(2) == 0 {
			opts = append(opts, raftstore.Local())
		}

		w := watchLog{Node: name, Kind: "Watch"}
		for ev, err := range s.Watch(r.stop, all, opts...) {
			if err != nil {
				break
			}

			w.Events = append(w.Events, r.event(ev))
			if ev.Op == clusterparts.Reset {
				r.count("resets")
			}
			if rng.Intn(50) == 0 {
				time.Sleep(time.Duration(rng.Intn(400)) * time.Millisecond) // a slow one
			}
		}

		r.mu.Lock()
		r.Watch = append(r.Watch, w)
		r.mu.Unlock()

		time.Sleep(20 * time.Millisecond)
	}
}

func (r *run) event(ev clusterparts.Event[raftstore.KV]) watchEvent {
	e := watchEvent{Rev: ev.Revision}
	switch ev.Op {
	case clusterparts.Put:
		e.Op, e.Key, e.Cell = "Put", keyNumber(ev.Key), r.cell(ev.Value)
	case clusterparts.Delete:
		e.Op, e.Key = "Delete", keyNumber(ev.Key)
	case clusterparts.Synced:
		e.Op = "Synced"
	case clusterparts.Reset:
		e.Op = "Reset"
	case clusterparts.Progress:
		e.Op = "Progress"
	}

	return e
}

// followHistory reads the full history of all keys, on one node after another. If compaction overtakes it, it restarts
// at the oldest revision.
func (r *run) followHistory(rng *rand.Rand) {
	w := watchLog{Kind: "History"}
	next := raftstore.Revision(1)
	begin := func(at raftstore.Revision) {
		next = at
		w.Events = append(w.Events, watchEvent{Op: "Begin", Rev: at - 1})
	}

	begin(2) // nothing is written before that
	for r.stop.Err() == nil {
		names := r.c.Names()
		s := r.c.Node(names[rng.Intn(len(names))])
		if s == nil || s.Err() != nil {
			time.Sleep(10 * time.Millisecond)
			continue
		}

		ctx, cancel := context.WithTimeout(r.stop, time.Duration(50+rng.Intn(1500))*time.Millisecond)
		for b, err := range s.History(ctx, all, next, raftstore.Prev()) {
			var gone *raftstore.CompactedError
			switch {
			case errors.As(err, &gone):
				if gone.Oldest <= next {
					r.reportViolation("history from %d is compacted, and the oldest is %d", next, gone.Oldest)
				}
				r.count("histories compacted")
				begin(gone.Oldest)
				continue
			case err != nil:
				continue
			}

			for _, ch := range b.Changes {
				e := watchEvent{Op: "Put", Key: keyNumber(ch.KV.Key), Rev: ch.KV.Mod, Prev: &cell{}}
				if ch.Op == clusterparts.Delete {
					e.Op = "Delete"
				} else {
					e.Cell = r.cell(ch.KV)
				}

				if ch.Prev != nil {
					*e.Prev = r.cell(*ch.Prev)
				}
				if ch.KV.Mod == s.Stats().Oldest {
					e.Prev = nil // optional
				}

				w.Events = append(w.Events, e)
			}

			w.Events = append(w.Events, watchEvent{Op: "Progress", Rev: b.Revision})
			next = b.Revision + 1
			if rng.Intn(50) == 0 {
				time.Sleep(time.Duration(rng.Intn(300)) * time.Millisecond)
			}
		}

		cancel()
	}

	r.mu.Lock()
	r.Watch = append(r.Watch, w)
	r.mu.Unlock()
}

// reader repeatedly reads all keys from one node's local replica.
func (r *run) reader(name string) {
	for r.stop.Err() == nil {
		s := r.storeNamed(name)
		l := localReads{Node: name}
		for s != nil && s.Err() == nil && r.stop.Err() == nil && r.storeNamed(name) == s {
			st, err := r.readAllKeys(r.stop, s, all, raftstore.Local())
			if err == nil && (len(l.Reads) == 0 || l.Reads[len(l.Reads)-1] != st) {
				l.Reads = append(l.Reads, st)
			}
			time.Sleep(37 * time.Millisecond)
		}

		r.mu.Lock()
		r.Local = append(r.Local, l)
		r.mu.Unlock()

		time.Sleep(20 * time.Millisecond)
	}
}
