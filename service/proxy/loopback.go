package proxy

import (
	"context"
	"errors"
	"maps"
)

// loopbackPlane combines the nftables plane with a userspace plane for node ports at loopback addresses. The kernel
// could serve those only with route_localnet, which exposes all loopback listeners to the machine's neighbours
// (CVE-2020-8558).
type loopbackPlane struct {
	dataPlane
	user *userspacePlane
}

func openWithLoopback(cfg Config, lock lockFunc) (dataPlane, error) {
	p, err := openNFTables(cfg, lock)
	if err != nil {
		return nil, err
	}
	return &loopbackPlane{p, newUserspace(cfg)}, nil
}

func (k frontendKey) isLoopback() bool { return k.addr.Addr().IsLoopback() }

// filterLoopback returns the part of c that is at loopback addresses, or the rest.
func (c change) filterLoopback(loopback bool) change {
	p := change{fullSync: c.fullSync, all: func() []frontend { return loopbackFrontends(c.all(), loopback) }}
	p.set = loopbackFrontends(c.set, loopback)
	for _, k := range c.removed {
		if k.isLoopback() == loopback {
			p.removed = append(p.removed, k)
		}
	}
	return p
}

func loopbackFrontends(fs []frontend, loopback bool) (out []frontend) {
	for i := range fs {
		if fs[i].isLoopback() == loopback {
			out = append(out, fs[i])
		}
	}
	return out
}

// applyChange needs no rollback: the userspace plane fails only after Close.
func (w *loopbackPlane) applyChange(ctx context.Context, c change) error {
	if err := w.dataPlane.applyChange(ctx, c.filterLoopback(false)); err != nil {
		return err
	}
	return w.user.applyChange(ctx, c.filterLoopback(true))
}

func (w *loopbackPlane) readCounters(ctx context.Context) (map[frontendKey]uint64, error) {
	all, err := w.dataPlane.readCounters(ctx)
	if err != nil {
		return nil, err
	}
	mine, err := w.user.readCounters(ctx)
	maps.Copy(all, mine)
	return all, err
}

func (w *loopbackPlane) findDrift(ctx context.Context, all []frontend) ([]Drift, error) {
	a, err := w.dataPlane.findDrift(ctx, loopbackFrontends(all, false))
	b, err2 := w.user.findDrift(ctx, loopbackFrontends(all, true))
	return append(a, b...), errors.Join(err, err2)
}

func (w *loopbackPlane) addStats(s *Stats) {
	w.user.addStats(s)
	w.dataPlane.addStats(s)
}

func (w *loopbackPlane) close() error {
	return errors.Join(w.user.close(), w.dataPlane.close())
}

func (w *loopbackPlane) listProblems() []Problem {
	return append(w.user.listProblems(), w.dataPlane.listProblems()...)
}
