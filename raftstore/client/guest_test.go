package client_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// guestDoor is a network whose every address leads to ServeGuest.
type guestDoor struct {
	clusterparts.Network
	lab   *lab
	guest raftstore.Guest
}

func (d guestDoor) DialContext(context.Context, string, string) (net.Conn, error) {
	c, _ := d.lab.dialAsGuest(d.lab.ctx, d.guest)
	return c, nil
}

func (l *lab) dialAsGuest(ctx context.Context, g raftstore.Guest) (net.Conn, <-chan error) {
	near, far := net.Pipe()
	s, ended := l.Any(), make(chan error, 1)
	go func() { ended <- s.ServeGuest(ctx, far, g) }()
	return near, ended
}

func (l *lab) openGuest(g raftstore.Guest) *client.Client {
	c := must(client.Open(client.Config{
		Servers:     []string{"door:1"},
		OnlyServers: true,
		Network:     guestDoor{lab: l, guest: g},
	}))
	l.Cleanup(func() { c.Close() })
	return c
}

func allowAll(context.Context, raftstore.Txn) error { return nil }

func allowOwn(_ context.Context, t raftstore.Txn) error {
	return raftstore.Permissions{{Name: "g", Write: []string{"own/"}}}.Check([]string{"g"}, t)
}

func TestGuestIsCheckedForEachCall(t *testing.T) {
	test := func(l *lab) {
		var isShutOut atomic.Bool
		g := l.openGuest(raftstore.Guest{
			Name:   "n0",
			Leases: 9,
			Check: func(ctx context.Context, t raftstore.Txn) error {
				if isShutOut.Load() {
					return raftstore.ErrNotFound
				}
				return allowOwn(ctx, t)
			},
		})

		all := raftstore.Range{}
		denied := map[string]error{
			"Get":         errorOf(g.Get(l.ctx, "k")),
			"Query":       errorOf(g.Query(l.ctx, raftstore.Query{})),
			"Count":       errorOf(g.Count(l.ctx, all)),
			"Put":         errorOf(g.Put(l.ctx, "k", nil)),
			"Delete":      errorOf(g.Delete(l.ctx, "k")),
			"a condition": errorOf(g.Put(l.ctx, "own/a", nil, raftstore.If(raftstore.Exists("k")))),
			"a branch":    errorOf(g.Txn(l.ctx, raftstore.Txn{Else: []raftstore.Op{{Kind: raftstore.GetKey, Key: "k"}}})),
			"Lock":        errorOf(g.Lock(l.ctx, "l")),
			"TryLock":     errorOf(g.TryLock(l.ctx, "l")),
			"LeaderOf":    errorOf(g.LeaderOf(l.ctx, "l")),
			"Add":         errorOf(g.Add(l.ctx, "k", 1)),
			"Touch":       errorOf(g.Touch(l.ctx, "k", raftstore.TTL(time.Hour))),
		}

		for _, denied["Children"] = range g.Children(l.ctx, "") {
			break
		}

		for _, denied["Range"] = range g.Range(l.ctx, all) {
			break
		}

		for _, denied["History"] = range g.History(l.ctx, all, 1) {
			break
		}

		for call, err := range denied {
			l.expectError(call, err, raftstore.ErrDenied)
		}

		must(g.Update(l.ctx, func(tx *raftstore.Tx) error { tx.Get("own/a"); tx.Put("own/a", nil); return nil }))
		for event, err := range g.Watch(l.ctx, raftstore.Range{Prefix: "own/"}) {
			switch {
			case event.Op == clusterparts.Synced:
				must(g.Put(l.ctx, "own/b", nil))
			case event.Key == "own/b":
				isShutOut.Store(true)
				must(l.Any().Put(l.ctx, "own/c", nil))
			case event.Key == "own/c", err != nil &&
				(!isShutOut.Load() || !errors.Is(err, raftstore.ErrDenied) || errors.Is(err, raftstore.ErrNotFound)):
				l.Fatal(event, err)
			}
		}
	}

	inLab(t, 1, test)
	inSecuredLab(t, func(l *lab, _ *certs.Authority) { test(l) })
}

func TestGuestHasOnlyKeysAndItsOwnLeases(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		g := l.openGuest(raftstore.Guest{Name: "n0", Check: allowAll, Leases: 2}) // as the node is called
		other := l.openGuest(raftstore.Guest{Name: "other", Check: allowAll, Leases: 1})
		for _, foreign := range []raftstore.LeaseID{
			must(l.Any().Grant(l.ctx, time.Hour)).ID(),
			must(other.Grant(l.ctx, time.Hour)).ID(),
		} {
			attach := &raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.PutKey, Key: "k", Lease: foreign}}}
			_, _, hashErr := g.Hash(l.ctx, 0)
			for call, err := range map[string]error{
				"KeepAlive":   errorOf(g.KeepAlive(l.ctx, foreign)),
				"TimeToLive":  errorOf(g.TimeToLive(l.ctx, foreign)),
				"Revoke":      g.Revoke(l.ctx, foreign),
				"LeaseKeys":   errorOf(g.LeaseKeys(l.ctx, foreign)),
				"Leases":      errorOf(g.Leases(l.ctx)),
				"OnLease":     errorOf(g.Txn(l.ctx, raftstore.Txn{Else: []raftstore.Op{{Kind: raftstore.Nested, Txn: attach}}})),
				"Add":         errorOf(g.Add(l.ctx, "n", 1, raftstore.OnLease(foreign))),
				"Compact":     g.Compact(l.ctx, 1),
				"Backup":      errorOf(g.Backup(l.ctx, io.Discard)),
				"BackupLocal": errorOf(g.BackupLocal(l.ctx, io.Discard)),
				"Forget":      g.Forget(l.ctx, "n0"),
				"Hash":        hashErr,
				"Advance":     g.AdvanceRevision(l.ctx, 99),
				"Peers":       errorOf(g.Peers(l.ctx)),
				"Stats":       errorOf(g.ServerStats(l.ctx)),
				"Grant":       errorOf(l.openGuest(raftstore.Guest{Name: "plain", Check: allowAll}).Grant(l.ctx, time.Hour)),
			} {
				l.expectError(call, err, raftstore.ErrDenied)
			}
		}

		held := must(g.Lock(l.ctx, "l"))
		var granted atomic.Int32
		var asking sync.WaitGroup
		for range 10 {
			asking.Go(func() {
				if info, err := g.GrantLease(l.ctx, 7, time.Hour); err == nil && info.ID != 7 {
					granted.Add(1)
				}
			})
		}

		asking.Wait()
		if granted.Load() != 1 {
			l.Errorf("%d leases besides the lock's", granted.Load())
		}

		time.Sleep(time.Minute)
		must(g.Put(l.ctx, "k", nil, raftstore.If(held.Fence())))
		l.check(held.Release(l.ctx))
		time.Sleep(time.Second)
		must(g.Grant(l.ctx, time.Hour))
	})
}

func TestGuestLoadIsBounded(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		for size, want := range map[int]int32{0: 64, 100 << 10: 11} {
			var begun atomic.Int32
			var writers sync.WaitGroup
			proceed := make(chan struct{})

			g := l.openGuest(raftstore.Guest{
				Name: "g",
				Check: func(_ context.Context, t raftstore.Txn) error {
					if t.Then[0].Key != "first" {
						begun.Add(1)
						<-proceed
					}
					return nil
				},
			})
			must(g.Put(l.ctx, "first", make([]byte, 900<<10))) // from now on the client sends more than a guest may
			must(g.Delete(l.ctx, "first"))
			for i := range 2 * want {
				writers.Go(func() { must(g.Put(l.ctx, fmt.Sprint(size, i), make([]byte, size))) })
			}

			time.Sleep(110 * time.Millisecond)
			if begun.Load() != want {
				l.Errorf("%d calls of %d bytes run", begun.Load(), size)
			}

			close(proceed)
			writers.Wait()
		}

		g, n := l.openGuest(raftstore.Guest{Name: "g", Check: allowAll}), 0
		for _, conds := range [][]raftstore.Cond{
			slices.Repeat([]raftstore.Cond{{Key: "k"}}, 1025),
			slices.Repeat([]raftstore.Cond{{Range: &raftstore.Range{}}}, 33),
		} {
			l.expectError("Txn", errorOf(g.Txn(l.ctx, raftstore.Txn{If: conds})), raftstore.ErrTooLarge)
		}

		for _, err := range g.Range(l.ctx, raftstore.Range{}) {
			l.check(err)
			if n == 0 {
				time.Sleep(61 * time.Second)
			}
			n++
		}

		if n != 150 || g.Stats().Moves != 1 {
			l.Errorf("a reader that stalls: %d keys, %+v", n, g.Stats())
		}
	})
}

// encodeGreeting is that of a node, for a purpose: 'R' for Raft, 'C' for a peer's calls, 'S' for a client's.
func encodeGreeting(purpose byte) []byte {
	body := strings.Repeat("\x00", 17) + "\x13n1#0123456789abcdef\x00\x00"
	return fmt.Appendf(nil, "%ccpraft\r\n\x01\x00\x01\x00%c\x00%s", purpose, len(body), body)
}

func TestHowServeGuestEnds(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		greet := func(ctx context.Context, purpose byte) (net.Conn, <-chan error) {
			c, ended := l.dialAsGuest(ctx, raftstore.Guest{Name: "g", Check: allowAll})
			must(c.Write(encodeGreeting(purpose)))
			must(c.Read(make([]byte, 4096)))
			return c, ended
		}

		for purpose, want := range map[byte]error{
			'R': raftstore.ErrDenied,
			'C': raftstore.ErrDenied,
			'S': context.DeadlineExceeded,
		} {
			c, ended := greet(l.within(time.Second), purpose)
			l.expectError(string(purpose), <-ended, want)
			l.expectError("its connection", errorOf(c.Read(make([]byte, 1))), io.EOF)
		}

		if _, ended := l.dialAsGuest(l.ctx, raftstore.Guest{Name: "g"}); !errors.As(<-ended,
			new(*clusterparts.FieldError)) {
			l.Error("served without Check")
		}

		c, ended := greet(l.ctx, 'S')
		l.check(errors.Join(c.Close(), <-ended))
		_, ended = greet(l.ctx, 'S')
		l.check(l.Any().Close())
		l.expectError("a store that closes", <-ended, clusterparts.ErrClosed)
	})
}

// Whatever a guest sends, it neither reads nor changes what is not its own.
func FuzzGuest(f *testing.F) {
	const put = "\x00\x01\x02\x01k\x00\x00\x01\x01v\x00\x00\x00\x00\x00\x00"
	for _, request := range []string{
		"\x00\x00",
		"\x01\x00\x00\x01k\x00",
		"\x02\x00\x00\x00\x00\x00\x00\x00\x00",
		"\x06" + put,
		"\x86" + addWithTTL,
		"\x07" + strings.Replace(addWithTTL, "\x01k", "\x05own/k", 1),
		"\x07" + strings.Replace(put, "\x01k", "\x05own/k", 1),
		"\x09\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00",
		"\x0a\x07\x7f\x00\x00",
		"\x0b\x01\x03\x01\x07\x00",
		"\x0c\x07",
		"\x0e\x07",
		"\x10\x03own\x05own/k\x01\x07\x01",
		"\x12\x00\x00",
		"\x18\x01\x01\x01\x01\x12\x00\x00",
		"\x18\x01\x01\x01\x01\x06" + put,
	} {
		f.Add([]byte(request), []byte("\x00\x00\x00\x00\x04\x01\x00\x00\x00\x00\x00\x00\x00"))
	}

	f.Fuzz(func(t *testing.T, request, frames []byte) {
		inLab(t, 1, func(l *lab) {
			const secret = "not for guests"
			must(l.Any().GrantLease(l.ctx, 7, time.Hour))
			rev := must(l.Any().Put(l.ctx, "k", []byte(secret), raftstore.OnLease(7)))
			c, ended := l.dialAsGuest(l.within(time.Second), raftstore.Guest{Name: "n0", Check: allowOwn, Leases: 1})
			sent := binary.LittleEndian.AppendUint32(encodeGreeting('S'), uint32(len(request)))
			sent = slices.Concat(sent, []byte{1, 1, 0, 0, 0, 0, 0, 0, 0}, request, frames)
			go func() { _, _ = c.Write(sent) }()
			got, _ := io.ReadAll(c)
			<-ended
			if strings.Contains(string(got), secret) && !strings.Contains(string(sent), secret) {
				l.Errorf("it has read %q", got)
			}

			foreign := must(l.Any().Count(l.ctx, raftstore.Range{})) -
				must(l.Any().Count(l.ctx, raftstore.Range{Prefix: "own/"}))
			if foreign != 1 || must(l.Any().Get(l.ctx, "k")).Mod != rev || len(must(l.Any().LeaseKeys(l.ctx, 7))) != 1 {
				l.Error("it has written")
			}
		})
	})
}

func hasOp(t raftstore.Txn, kind raftstore.Kind) bool {
	return slices.ContainsFunc(slices.Concat(t.Then, t.Else), func(o raftstore.Op) bool {
		return o.Kind == kind || o.Kind == raftstore.Nested && hasOp(*o.Txn, kind)
	})
}

func TestCheckThatKnowsNoTTLsOrAddsFailsClosed(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		without := func(kind raftstore.Kind) *client.Client {
			return l.openGuest(raftstore.Guest{Name: "g", Check: func(_ context.Context, t raftstore.Txn) error {
				if hasOp(t, kind) {
					return raftstore.ErrDenied
				}
				return nil
			}})
		}

		ttl, noDeletes := raftstore.TTL(time.Hour), without(raftstore.DeleteKey)
		must(noDeletes.Add(l.ctx, "k", 1))
		must(l.openGuest(raftstore.Guest{Name: "g", Check: allowOwn}).Add(l.ctx, "own/k", 1, ttl))
		for call, err := range map[string]error{
			"Add without puts":  errorOf(without(raftstore.PutKey).Add(l.ctx, "k", 1)),
			"Add without reads": errorOf(without(raftstore.GetKey).Add(l.ctx, "k", 0)),
			"Add with a TTL":    errorOf(noDeletes.Add(l.ctx, "k", 1, ttl)),
			"Put with a TTL":    errorOf(noDeletes.Put(l.ctx, "k", nil, ttl)),
			"Touch":             errorOf(noDeletes.Touch(l.ctx, "k", ttl)),
		} {
			l.expectError(call, err, raftstore.ErrDenied)
		}
	})
}

func TestGuestThatIsShutOutObservesNoFurtherLeader(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		var isShutOut atomic.Bool
		g := l.openGuest(raftstore.Guest{Name: "g", Check: func(context.Context, raftstore.Txn) error {
			if isShutOut.Load() {
				return raftstore.ErrDenied
			}
			return nil
		}})

		var electing sync.WaitGroup
		defer electing.Wait()
		electing.Go(func() {
			time.Sleep(time.Second)
			isShutOut.Store(true)
			must(l.Any().Lock(l.ctx, "l"))
		})

		for leader, err := range g.Observe(l.ctx, "l") {
			if leader.Token != 0 || errors.Is(err, raftstore.ErrDenied) != isShutOut.Load() {
				l.Fatal(leader, err)
			}
		}
	})
}
