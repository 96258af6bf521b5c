package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// withPermissionedCluster runs f with three voters and n3, which they allow to write only below edge/. n3 itself has no
// Permissions.
func withPermissionedCluster(
	t *testing.T, f func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster, edge *raftstore.Store),
) {
	t.Helper()
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		ca := newAuthority(t)
		rules := raftstore.Permissions{{Name: "n3", Write: []string{"edge/"}}}
		for i := range 3 {
			rules = append(rules, raftstore.Permission{Name: fmt.Sprint("n", i), Write: []string{""}})
		}

		c := raftstoretest.Empty(t)
		for range 3 {
			c.Add(func(cfg *raftstore.Config) {
				cfg.BootstrapExpect, cfg.Permissions, cfg.TLS = 3, rules, tlsConfigFor(t, ca, cfg.Name)
			})
		}

		c.Ready()
		edge := c.Add(func(cfg *raftstore.Config) { cfg.TLS = tlsConfigFor(t, ca, cfg.Name) })
		c.Ready()
		f(t, ctx, c, c.Node(edge))
	})
}

func wantDenied(t *testing.T, what string, err error) {
	t.Helper()
	if !errors.Is(err, raftstore.ErrDenied) || errors.Is(err, raftstore.ErrUnknownOutcome) {
		t.Errorf("%s: %v", what, err)
	}
}

func TestPermissions(t *testing.T) {
	withPermissionedCluster(t,
		func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster, edge *raftstore.Store) {
			mustPut(t, ctx, c.Leader(), "jobs/1", "v")
			mustPut(t, ctx, edge, "edge/1", "v")
			wantValue(t, ctx, edge, "jobs/1", "v")
			before := edge.Revision()

			_, err := edge.Put(ctx, "jobs/1", []byte("w"))
			wantDenied(t, "Put", err)
			_, err = edge.Put(ctx, "edge", nil)
			wantDenied(t, "Put of a shorter key", err)
			_, err = edge.Delete(ctx, "jobs/1")
			wantDenied(t, "Delete", err)
			_, _, err = edge.DeleteRange(ctx, raftstore.Range{})
			wantDenied(t, "DeleteRange", err)
			inner := raftstore.Txn{Else: []raftstore.Op{{Kind: raftstore.PutKey, Key: "jobs/2"}}}
			_, err = edge.Txn(ctx, raftstore.Txn{
				Then: []raftstore.Op{{Kind: raftstore.PutKey, Key: "edge/2"}, {Kind: raftstore.Nested, Txn: &inner}},
			})
			wantDenied(t, "a transaction inside another", err)
			_, err = edge.Update(ctx, func(tx *raftstore.Tx) error { tx.Put("jobs/1", nil); return nil })
			wantDenied(t, "Update", err)
			wantDenied(t, "Compact", edge.Compact(ctx, before))
			if now := edge.Revision(); now != before {
				t.Errorf("%d revisions were made", now-before)
			}

			if n := c.Leader().Stats().Denied; n != 7 {
				t.Errorf("the leader counted %d", n)
			}

			// Permitted writes succeed even if they share a group with denied ones.
			var wg sync.WaitGroup
			for i := range 200 {
				wg.Go(func() {
					if i%3 == 0 {
						_, err := edge.Put(ctx, fmt.Sprint("jobs/", i), nil)
						wantDenied(t, "one of many", err)
					} else if _, err := edge.Put(ctx, fmt.Sprint("edge/n/", i), nil); err != nil {
						t.Error(err)
					}
				})
			}

			wg.Wait()
			if n, err := edge.Count(ctx, raftstore.Range{Prefix: "edge/n/"}); n != 133 || err != nil {
				t.Errorf("%d were written, %v", n, err)
			}
			if n, err := edge.Count(ctx, raftstore.Range{Prefix: "jobs/"}); n != 1 || err != nil {
				t.Errorf("%d jobs, %v", n, err)
			}
		})
}

// A restricted node may renew and revoke only its own leases.
func TestPermissionsOfLeases(t *testing.T) {
	withPermissionedCluster(t,
		func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster, edge *raftstore.Store) {
			full := c.Leader()
			theirs, err := full.Grant(ctx, 10*time.Second)
			if err != nil {
				t.Fatal(err)
			}

			mustPut(t, ctx, full, "jobs/leased", "v", raftstore.OnLease(theirs.ID()))
			if err := edge.WaitRevision(ctx, full.Revision()); err != nil {
				t.Fatal(err)
			}

			wantDenied(t, "Revoke", edge.Revoke(ctx, theirs.ID()))
			_, err = edge.KeepAlive(ctx, theirs.ID())
			wantDenied(t, "KeepAlive", err)
			if i, err := edge.TimeToLive(ctx, theirs.ID()); err != nil || i.ID != theirs.ID() {
				t.Errorf("it may look: %v, %v", i, err)
			}

			// It may attach its own keys to any lease.
			_, err = edge.Put(ctx, "edge/1", nil, raftstore.OnLease(theirs.ID()))
			if err != nil {
				t.Error(err)
			}

			wantDenied(t, "Revoke of a lease with a key of its own", edge.Revoke(ctx, theirs.ID()))

			mine, err := edge.Grant(ctx, 10*time.Second)
			if err != nil {
				t.Fatal(err)
			}

			mustPut(t, ctx, edge, "edge/leased", "v", raftstore.OnLease(mine.ID()))
			time.Sleep(fullOrQuick(time.Minute, 15*time.Second))
			select {
			case <-mine.Done():
				t.Errorf("it could not keep its own lease alive: %v", mine.Err())
			default:
			}

			wantValue(t, ctx, full, "edge/leased", "v")
			wantValue(t, ctx, full, "jobs/leased", "v")
			if err := mine.Revoke(ctx); err != nil {
				t.Error(err)
			}
			if _, err := full.Get(ctx, "edge/leased"); !errors.Is(err, raftstore.ErrNotFound) {
				t.Error(err)
			}

			held, err := edge.Lock(ctx, "edge/lock")
			if err != nil {
				t.Fatal(err)
			}

			if err := held.Release(ctx); err != nil {
				t.Error(err)
			}

			_, err = edge.Lock(ctx, "lock")
			wantDenied(t, "Lock", err)
		})
}

// A restricted node cannot influence membership or elections.
func TestPermissionsOfPeers(t *testing.T) {
	scale.Gate(t)

	withPermissionedCluster(t,
		func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster, edge *raftstore.Store) {
			go func() {
				_ = edge.Discover(ctx, clusterparts.Of(raftstore.Peer.Key, raftstore.Peer{Name: "n0", Gone: true},
					raftstore.Peer{Name: "n1", Gone: true}))
			}()

			time.Sleep(fullOrQuick(time.Minute, 12*time.Second))
			if got := voterNames(c.Leader()); len(got) != 3 {
				t.Errorf("voters %q", got)
			}

			term := c.Leader().Stats().Term
			c.Partition([]string{"n3"}, []string{"n0", "n1", "n2"})
			time.Sleep(fullOrQuick(time.Minute, 12*time.Second))
			c.Heal()
			time.Sleep(fullOrQuick(time.Minute, 12*time.Second))
			if now := c.Leader().Stats().Term; now != term {
				t.Errorf("it has disturbed the others: term %d, before %d", now, term)
			}

			mustPut(t, ctx, edge, "edge/after", "v")
		})
}

func TestPermissionsConfig(t *testing.T) {
	ca := newAuthority(t)
	shared := tlsConfigFor(t, ca, "all")

	shared.ServerName = "all"
	rules := raftstore.Permissions{{Name: "n", Write: []string{""}}, {Name: "edge", Write: []string{"edge/"}}}
	for what, c := range map[string]struct {
		cfg  raftstore.Config
		path string
	}{
		"no TLS":                   {raftstore.Config{Name: "n", Permissions: rules}, "Permissions"},
		"one certificate for all":  {raftstore.Config{Name: "n", Permissions: rules, TLS: shared}, "Permissions"},
		"a voter may not write":    {raftstore.Config{Name: "edge", Permissions: rules, TLS: tlsConfigFor(t, ca, "edge")}, "Learner"},
		"nobody may do anything":   {raftstore.Config{Name: "n", Permissions: raftstore.Permissions{}, TLS: tlsConfigFor(t, ca, "n")}, "Learner"},
		"a learner that may write": {raftstore.Config{Name: "edge", Permissions: rules, Learner: true, TLS: tlsConfigFor(t, ca, "edge")}, ""},
	} {
		c.cfg.Dir = t.TempDir()
		s, err := raftstore.Open(c.cfg)
		got := fieldErrorPaths(err)
		if c.path == "" && err != nil || c.path != "" && (len(got) != 1 || got[0] != c.path) {
			t.Errorf("%s: %v", what, err)
		}
		if err == nil {
			_ = s.Close()
		}
	}
}

// A server checks its clients' requests.
func TestPermissionsCheck(t *testing.T) {
	get := func(r raftstore.Range) raftstore.Txn {
		return raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.GetKey, Range: &r}}}
	}

	put := func(key string) raftstore.Txn {
		return raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.PutKey, Key: key}}}
	}

	compare := func(key string) raftstore.Txn { return raftstore.Txn{If: []raftstore.Cond{raftstore.Absent(key)}} }
	rules := raftstore.Permissions{
		{Name: "reader", Read: []string{"a/"}},
		{Name: "writer", Write: []string{"a/"}},
		{Name: "writer", Write: []string{"b/"}},
	}

	for i, c := range []struct {
		who string
		txn raftstore.Txn
		ok  bool
	}{
		{"reader", get(raftstore.Range{Prefix: "a/"}), true},
		{"reader", get(raftstore.Range{From: "a/", To: "a0"}), true},
		{"reader", get(raftstore.Range{Prefix: "a"}), false},
		{"reader", get(raftstore.Range{}), false},
		{"reader", put("a/1"), false},
		{"reader", compare("a/1"), true},
		{"reader", compare("b/1"), false},
		{"writer", put("a/1"), true},
		{"writer", put("b/1"), true},
		{"writer", put("c/1"), false},
		{"writer", get(raftstore.Range{Prefix: "b/"}), true},
		{"nobody", get(raftstore.Range{Prefix: "a/"}), false},
	} {
		err := rules.Check([]string{c.who}, c.txn)
		if c.ok && err != nil || !c.ok && !errors.Is(err, raftstore.ErrDenied) {
			t.Errorf("%d: %v", i, err)
		}
	}

	if err := rules.Check([]string{"nobody", "reader"}, get(raftstore.Range{Prefix: "a/"})); err != nil {
		t.Error(err)
	}
	if err := raftstore.Permissions(nil).Check(nil, put("x")); err != nil {
		t.Error(err)
	}
	if err := rules.Check([]string{"writer"}, put("")); len(fieldErrorPaths(err)) == 0 {
		t.Errorf("a bad transaction: %v", err)
	}
}

func TestManyOverlapsMakeAShortError(t *testing.T) {
	var puts, deletions raftstore.Txn
	for i := range 500 {
		puts.Then = append(puts.Then, raftstore.Op{Kind: raftstore.PutKey, Key: fmt.Sprint(i)})
		deletions.Then = append(deletions.Then, raftstore.Op{Kind: raftstore.DeleteKey, Range: &raftstore.Range{}})
	}

	both := raftstore.Txn{
		Then: []raftstore.Op{{Kind: raftstore.Nested, Txn: &puts}, {Kind: raftstore.Nested, Txn: &deletions}},
	}

	want := `raftstore.Txn: Then[1].Txn: deletes key "0", which the transaction puts`
	if err := raftstore.Permissions(nil).Check(nil, both); fmt.Sprint(err) != want {
		t.Errorf("%.200v", err)
	}
}

func TestRestrictedNodeRegistersAgain(t *testing.T) {
	withPermissionedCluster(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster, s *raftstore.Store) {
		registered, stop := context.WithCancel(ctx)
		result := make(chan error, 1)
		go func() { result <- s.Register(registered, "edge/me", []byte("v"), nil) }()

		time.Sleep(2 * time.Second)
		if _, err := c.Leader().Delete(ctx, "edge/me"); err != nil {
			t.Fatal(err)
		}

		time.Sleep(10 * time.Second)
		wantValue(t, ctx, c.Leader(), "edge/me", "v")
		stop()
		if err := <-result; err != nil {
			t.Error(err)
		}
	})
}
