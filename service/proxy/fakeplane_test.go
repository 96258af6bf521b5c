package proxy

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/clusterparts/clusterparts"
)

// fakePlane applies changes to a map, and fails the test on inconsistent ones.
type fakePlane struct {
	t     *testing.T
	mu    sync.Mutex
	have  map[frontendKey]frontend
	syncs int
	cfg   Config
	fail  error         // of the next apply
	block chan struct{} // apply waits for it, or for its ctx
	least int           // fewest frontends since it was reset
	kept  *bool         // whether close kept the rules; nil while open
	ours  netip.Addr    // the address of this machine

	oursVersion    uint64 // guarded by the change lock
	onReadCounters func()
}

func (f *fakePlane) applyChange(ctx context.Context, c change) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.block != nil {
		f.mu.Unlock()
		select {
		case <-f.block:
		case <-ctx.Done():
		}
		f.mu.Lock()
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}

	if err := f.fail; err != nil {
		f.fail = nil
		return err
	}

	next := maps.Clone(f.have)
	for _, k := range c.removed {
		if _, ok := next[k]; !ok {
			f.t.Errorf("%v is to go, and is not there", k)
		}
		delete(next, k)
	}

	for _, x := range c.set {
		if o, ok := next[x.frontendKey]; ok && o.equal(&x) {
			f.t.Errorf("%v is set to what it is", x.frontendKey)
		}
		next[x.frontendKey] = x
	}

	whole := c.all()
	if len(whole) != len(next) {
		f.t.Errorf("after the change there are %d frontends, and should be %d", len(next), len(whole))
	}

	for i := range whole {
		if o := next[whole[i].frontendKey]; !o.equal(&whole[i]) {
			f.t.Errorf("after the change there is %+v, and should be %+v", o, whole[i])
		}
	}

	f.have, f.least = next, min(f.least, len(next))
	if c.fullSync {
		f.syncs++
	}

	return nil
}

func (f *fakePlane) readCounters(context.Context) (map[frontendKey]uint64, error) {
	if f.onReadCounters != nil {
		f.onReadCounters()
	}
	m := map[frontendKey]uint64{}
	for k := range f.have {
		m[k] = uint64(k.addr.Port())
	}
	return m, nil
}

func (f *fakePlane) findDrift(context.Context, []frontend) ([]Drift, error) {
	return []Drift{{What: "x"}}, nil
}

func (f *fakePlane) wasAdopted(*frontend) bool { return false }

func (f *fakePlane) localAddrChecker() func(netip.Addr) bool {
	return func(a netip.Addr) bool { return a == f.ours }
}

func (f *fakePlane) localAddrsVersion() uint64 { return f.oursVersion }

// wantApplied compares the Proxy's record of applied state with the data plane.
func wantApplied(t *testing.T, p *Proxy, f *fakePlane) {
	t.Helper()
	all := p.table.appliedFrontends()
	if len(all) != len(f.have) {
		t.Errorf("%d frontends are said to be applied, %d were", len(all), len(f.have))
	}

	for i := range all {
		if o := f.have[all[i].frontendKey]; !o.equal(&all[i]) {
			t.Errorf("%+v is said to be applied, %+v was", all[i], o)
		}
	}
}

func (f *fakePlane) listProblems() []Problem { return nil }

func (f *fakePlane) addStats(s *Stats) { s.Slots = 7 }
func (f *fakePlane) close() error {
	keep := f.cfg.OnClose == Keep
	f.kept = &keep
	return nil
}

// names returns the services that have frontends in the data plane.
func (f *fakePlane) names() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := map[string]bool{}
	for _, x := range f.have {
		m[strings.TrimPrefix(x.service, "default/")] = true
	}
	return slices.Sorted(maps.Keys(m))
}

func openFake(t *testing.T, cfg Config) (*Proxy, *fakePlane) {
	t.Helper()
	f := &fakePlane{t: t, have: map[frontendKey]frontend{}, least: 1 << 30}
	p, err := openWithPlane(cfg, NFTables, func(cfg Config, _ lockFunc) (dataPlane, error) {
		f.cfg = cfg
		return f, nil
	})

	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })

	return p, f
}

// namedService is a service with one VIP and port 80.
func namedService(name, vip string) clusterparts.Service {
	return clusterparts.Service{
		Namespace: "default",
		Name:      name,
		VIPs:      []netip.Addr{netip.MustParseAddr(vip)},
		Ports:     []clusterparts.ServicePort{{Port: 80}},
	}
}

func wantNames(t *testing.T, f *fakePlane, want ...string) {
	t.Helper()
	if got := f.names(); !slices.Equal(got, want) {
		t.Errorf("the plane has %v, want %v", got, want)
	}
}

func isRejection(err error) bool {
	var f *clusterparts.FieldError
	return errors.As(err, &f)
}
