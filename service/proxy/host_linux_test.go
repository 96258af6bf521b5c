package proxy

import (
	"errors"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func TestKernelHostWarnings(t *testing.T) {
	l := newLab(t, 0)
	l.node.SetSysctl("net.ipv4.ip_forward", "0")
	l.node.SetSysctl("net.ipv6.conf.all.forwarding", "0")

	p := l.open(Config{})
	if s := p.Stats(); s.HostProblems != 1 || !strings.Contains(s.HostWarnings, "net.ipv4.ip_forward") {
		t.Errorf("after Open: %d, %q", s.HostProblems, s.HostWarnings)
	}

	l.node.SetSysctl("net.ipv4.ip_forward", "1")
	l.set(p, web())
	if s := p.Stats(); s.HostProblems != 1 || !strings.Contains(s.HostWarnings, "net.ipv6.conf.all.forwarding") {
		t.Errorf("with an IPv6 service: %d, %q", s.HostProblems, s.HostWarnings)
	}
}

func TestKernelAutoAfterFailedTrial(t *testing.T) {
	nstest.RequireNetfilter(t)
	l := newLab(t, 0)
	failTrial := func(cfg Config) (*Proxy, error) {
		return openWithPlane(cfg, NFTables, func(cfg Config, _ lockFunc) (dataPlane, error) {
			plan := buildTrialPlan(&cfg)
			plan.Chain("postrouting").Hook = nft.Forward // no kernel has NAT there
			return nil, errors.Join(errors.New("trial"), nft.TryPlan(cfg.NetNS, plan))
		})
	}

	if _, err := openWithFallback(Config{Table: "t", NetNS: l.node.Path()}, failTrial); !errors.Is(err,
		errors.ErrUnsupported) {
		t.Errorf("with a NetNS: %v", err)
	}

	l.open(Config{})
	err := l.node.Do(func() error {
		if _, err := Open(Config{}); !errors.Is(err, ErrInUse) {
			t.Errorf("a table in use is no reason to fall back: %v", err)
		}

		p, err := openWithFallback(Config{Table: "t"}, failTrial)
		if err != nil {
			return err
		}
		if p.Mode() != Userspace {
			t.Errorf("the mode is %v", p.Mode())
		}

		return p.Close()
	})

	if err != nil {
		t.Error(err)
	}
}
