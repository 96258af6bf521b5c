package proxy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/service/proxy/internal/rules"
)

// flowResetter implements Config.ResetRemoved in the kernel. It marks the TCP flows whose endpoint is not among those
// of their frontend, and the rules answer the next packet of a marked flow with a reset. It compares flows with the
// present endpoints and not with the removed ones, so it also finds what was removed while no Proxy ran. It works in
// the background, since a dump takes far longer than a change.
type flowResetter struct {
	lock   lockFunc
	prober *clientProber // nil without CAP_NET_RAW

	mu       sync.Mutex
	suspects map[netip.AddrPort]bool // frontends whose flows must be checked; nil while no goroutine runs
}

// resetRetryDelay is the pause after a failure.
const resetRetryDelay = time.Second

func (p *nftablesPlane) openResetter(lock lockFunc) {
	prober, err := openClientProber(p.owner)
	if err != nil {
		p.owner.Log.Warn("proxy: ResetRemoved reaches a client only once it sends, for lack of a raw socket",
			"error", err)
	} else {
		p.owner.AddCloser(prober)
	}

	p.resetter = &flowResetter{lock: lock, prober: prober}
}

// scheduleResets notes the TCP frontends that a committed change has taken endpoints from. With isFirstSync it notes
// all of them.
func (p *nftablesPlane) scheduleResets(old, new []*frontendLayout, isFirstSync bool) {
	if p.resetter == nil || p.adopted != nil { // before the first full sync, the endpoints may be incomplete
		return
	}

	suspects := map[netip.AddrPort]bool{}
	for i, o := range old {
		n := new[i]
		switch {
		case o == nil || o.proto != clusterparts.TCP || o.outside || o.foreign:
		case n == nil, isFirstSync, !isSortedSubset(o.serving, n.serving):
			suspects[o.addr] = true
		}
	}

	if len(suspects) == 0 || !p.resetter.addSuspects(suspects) {
		return
	}

	ctx, end, err := p.owner.BeginCall(context.Background())
	if err == nil {
		go p.runResets(ctx, end)
	}
}

// addSuspects reports whether the caller must start the goroutine.
func (r *flowResetter) addSuspects(addrs map[netip.AddrPort]bool) (wasIdle bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	wasIdle = r.suspects == nil
	if wasIdle {
		r.suspects = map[netip.AddrPort]bool{}
	}
	maps.Copy(r.suspects, addrs)
	return wasIdle
}

// takeSuspects returns nil if there are none, and the goroutine must then end.
func (r *flowResetter) takeSuspects() map[netip.AddrPort]bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	taken := r.suspects
	if len(taken) == 0 {
		r.suspects = nil
		return nil
	}

	r.suspects = map[netip.AddrPort]bool{}
	return taken
}

// runResets runs until nothing is left to do, and spends at most about a tenth of the time in dumps.
func (p *nftablesPlane) runResets(ctx context.Context, end func()) {
	defer end()

	for suspects := p.resetter.takeSuspects(); suspects != nil; suspects = p.resetter.takeSuspects() {
		began := time.Now()
		flows, err := p.listFlowsTo(ctx, suspects)
		pause := 10 * time.Since(began)
		if err == nil {
			err = p.resetStaleFlows(ctx, flows)
		}

		if err != nil {
			if ctx.Err() == nil && !errors.Is(err, clusterparts.ErrClosed) {
				p.owner.Log.Warn("proxy: cannot reset the connections to removed endpoints, retrying", "error", err)
			}
			p.resetter.addSuspects(suspects)
			pause = max(pause, resetRetryDelay)
		}

		if !retry.Sleep(ctx, pause) {
			return
		}
	}
}

// listFlowsTo returns the translated TCP flows to some frontends, apart from those that are marked already.
func (p *nftablesPlane) listFlowsTo(ctx context.Context, addrs map[netip.AddrPort]bool) ([]conntrack.Flow, error) {
	families := map[bool]bool{}
	for a := range addrs {
		families[a.Addr().Is6()] = true
	}

	var flows []conntrack.Flow
	for ipv6 := range families {
		all, err := p.owner.Conntrack.Flows(ctx, conntrack.Filter{
			IPv6:       ipv6,
			Proto:      conntrack.TCP,
			MarkMask:   rules.MarkRemoved,
			Status:     conntrack.DNAT,
			StatusMask: conntrack.DNAT,
		})
		if err != nil {
			return nil, err
		}
		flows = append(flows, slices.DeleteFunc(all, func(f conntrack.Flow) bool { return !addrs[f.Orig.Dst] })...)
	}

	return flows, nil
}

// resetStaleFlows takes the change lock after the flows were listed, so it knows every endpoint that they can lead to.
func (p *nftablesPlane) resetStaleFlows(ctx context.Context, flows []conntrack.Flow) error {
	_, unlock, err := p.resetter.lock(ctx)
	if err != nil {
		return err
	}

	stale := slices.DeleteFunc(flows, func(f conntrack.Flow) bool {
		l := p.rules.frontends[frontendKey{proto: clusterparts.TCP, addr: f.Orig.Dst}]
		return l != nil && (l.foreign || l.keepsFlowsTo(f.Reply.Src))
	})
	unlock()

	for _, f := range stale {
		if err := p.owner.Conntrack.SetMark(ctx, f.Orig, rules.MarkRemoved, rules.MarkRemoved); err != nil {
			return fmt.Errorf("marking the flow from %v to %v: %w", f.Orig.Src, f.Orig.Dst, err)
		}

		if p.resetter.prober == nil || f.Status&conntrack.SeenReply == 0 {
			continue
		}
		if err := p.resetter.prober.provoke(ctx, f.Reply); err != nil { // its next packet is reset anyway
			p.owner.Log.Debug("proxy: cannot reach the client of a removed endpoint",
				"client", f.Orig.Src, "error", err)
		}
	}

	return nil
}
