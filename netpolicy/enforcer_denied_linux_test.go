package netpolicy

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestCountersAndDenied(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	var e *Enforcer // bound to the namespace of the opening thread, not the caller's
	s.must(s.router.Do(func() error {
		e = openEnforcer(t, Config{LogDenied: true, OnClose: Remove})
		return nil
	}))

	p := mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no")), onlyFrom(t, "web", "ok"))
	s.must(e.Apply(t.Context(), p))
	got := make(chan Denial, 100)
	var wg sync.WaitGroup

	ctx, cancel := context.WithCancel(t.Context())
	var last error
	wg.Go(func() {
		for d, err := range e.Denied(ctx) {
			last = err
			if err == nil {
				got <- d
			}
		}
	})

	var d Denial
	for end := time.Now().Add(patience); d.Src == "" && time.Now().Before(end); { // until the log is open
		s.canConnect(tcpFlow(addrs4[18], addrs4[16], 81), false)
		select {
		case d = <-got:
		default:
		}
	}

	if d.Src != "n1/p2" || d.Dst != "n1/p0" || d.Flow.Dst.Port() != 81 || d.Direction != Ingress || d.Decision.Allow ||
		!strings.HasSuffix(d.String(), "isolated (NetworkPolicy n1/web-from-ok)") {
		t.Errorf("denied: %+v %v", d, d)
	}

	cancel()
	wg.Wait()
	if !errors.Is(last, context.Canceled) {
		t.Errorf("Denied ended with %v", last)
	}

	s.expectConnect(true, 1, 0, 80)
	c, err := e.Counters(t.Context())
	s.must(err)

	want := []RuleRef{{Kind: "NetworkPolicy", Object: "n1/web-from-ok", Direction: Ingress, Rule: -1}}
	if len(c.ByPolicies) != 1 || !slices.Equal(c.ByPolicies[0].Policies, want) || c.ByPolicies[0].Denied.Packets == 0 ||
		c.ByPolicies[0].Denied.Packets != c.Ingress.Denied.Packets || c.Ingress.Allowed.Packets < 2 ||
		c.Egress != (DirectionCount{}) {
		t.Errorf("%+v", c)
	}

	quiet := openEnforcer(t, Config{NetNS: s.router.Path(), Table: "other", OnClose: Remove})
	for _, err := range quiet.Denied(t.Context()) {
		if !errors.Is(err, ErrNotLogged) {
			t.Error(err)
		}
	}
}

// The loop over Denied may close the Enforcer.
func TestCloseWhileReading(t *testing.T) {
	leak.Check(t)
	s := newSite(t)

	e := openEnforcer(t, Config{NetNS: s.router.Path(), LogDenied: true, OnClose: Remove})
	if err := e.Apply(t.Context(), nil); !errors.Is(err, ErrNotSynced) {
		t.Errorf("Apply(nil): %v", err)
	}

	s.must(e.Apply(t.Context(),
		mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no")), onlyFrom(t, "web", "ok"))))

	read := make(chan error, 1)
	go func() {
		var last error
		for _, err := range e.Denied(context.Background()) {
			last = err
			if err == nil {
				if err := e.Close(); err != nil {
					t.Error(err)
				}
			}
		}

		read <- last
	}()

	for end := time.After(patience); ; {
		select {
		case err := <-read:
			if !errors.Is(err, clusterparts.ErrClosed) {
				t.Errorf("Denied ended with %v", err)
			}
			return
		case <-end:
			t.Fatal("Close and Denied wait for each other")
		default:
			s.canConnect(tcpFlow(addrs4[18], addrs4[16], 81), false)
		}
	}
}
