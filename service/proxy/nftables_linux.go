package proxy

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/service/proxy/internal/rules"
)

// nftablesPlane is the data plane of the NFTables mode.
type nftablesPlane struct {
	owner *nft.Owner
	local *localAddrs

	// Guarded by the Proxy's change lock.
	rules *ruleset
	// slots of an earlier process's frontends; nil without a table to adopt, and after a full sync.
	adopted map[frontendKey][]netip.AddrPort
	// The adopted table has another layout, so it cannot be changed incrementally.
	otherLayout bool
	cleanup     udpCleanup
	// The host has been checked with at least one endpoint.
	hasCheckedEndpoints bool

	resetter              *flowResetter // nil without Config.ResetRemoved
	attempts              attemptCleanup
	repairs, flowsDeleted atomic.Uint64
	usedFamilies          [2]atomic.Bool // by familyIndex

	mu               sync.Mutex
	slots            int
	moduli           int
	imbalance        float64
	affinityOverflow uint64
	localEndpoints   map[nft.HostEndpoint]int // reference counts
}

func openNFTables(cfg Config, lock lockFunc) (dataPlane, error) {
	owner, err := nft.OpenOwner(nft.OwnerConfig{
		Component:         "proxy",
		NetNS:             cfg.NetNS,
		Table:             cfg.Table,
		Conntrack:         true,
		RollsBackOnCancel: true,
		RemoveOnClose:     cfg.OnClose == Remove,
		VerifyEvery:       cfg.VerifyEvery,
		Logger:            cfg.Logger,
		Trial:             buildTrialPlan(&cfg),
	})
	if err != nil {
		return nil, err
	}

	p := &nftablesPlane{
		owner:   owner,
		rules:   newRuleset(cfg.Table, cfg.tableSettings()),
		cleanup: udpCleanup{},

		localEndpoints: map[nft.HostEndpoint]int{},
	}

	p.local, err = openLocalAddrs(cfg.NetNS)
	if err != nil {
		return nil, owner.Abort(err)
	}

	owner.AddCloser(p.local)
	p.startHostChecks(&cfg)
	p.rules.settings.options.Liberal = p.isHostLiberal()
	if cfg.ResetRemoved {
		p.openResetter(lock)
	}

	if err := p.adoptOrCreateTable(context.Background()); err != nil {
		return nil, owner.Abort(err)
	}

	p.checkCloseWait(cfg.RaiseCloseWait)
	owner.StartRepairLoop(func(ctx context.Context) error { return p.repairDrift(ctx, lock) })
	return p, nil
}

func (p *nftablesPlane) close() error { return p.owner.Close() }

// adoptOrCreateTable adopts the table of an earlier process, or installs one without frontends.
func (p *nftablesPlane) adoptOrCreateTable(ctx context.Context) error {
	have, err := p.owner.Conn.Read(ctx)
	if err != nil {
		return err
	}

	if have == nil {
		_, err := p.owner.Update(ctx, nil, p.rules.buildPlan)
		return err
	}

	p.otherLayout, p.adopted = !p.rules.adoptTable(have), map[frontendKey][]netip.AddrPort{}
	for k, l := range p.rules.frontends {
		p.adopted[k] = l.slots
	}

	p.owner.Log.Info("proxy: adopting an existing table", "table", p.rules.table, "frontends", len(p.adopted))
	if p.otherLayout {
		return nil
	}

	// Update everything that belongs to no frontend.
	if err := p.owner.Conn.Apply(ctx, nft.Diff(have, p.rules.buildPlan()), p.rules.buildPlan); err != nil {
		p.owner.Log.Warn("proxy: cannot update the adopted table, deferring changes until the first complete snapshot",
			"error", err)
		p.otherLayout = true
	}

	return nil
}

func (p *nftablesPlane) applyChange(ctx context.Context, c change) error {
	defer p.checkNewFamilies(c.set)
	if c.fullSync {
		return p.syncTable(ctx, c)
	}
	if p.otherLayout {
		return nil // changes wait for the first full sync
	}
	if p.adopted != nil {
		c = p.withoutRemovals(c)
	}

	if d := p.rules.sweepUnusedClasses(); d != nil {
		// Sweep before the change: afterwards, a packet may just have read the class of a chain that became unused. If
		// this fails the table has drifted, which the change or an Apply repairs.
		if err := p.owner.Conn.Apply(ctx, d, p.rules.buildPlan); err != nil {
			p.owner.Log.Debug("proxy: cannot remove unused chains", "error", err)
		}
	}

	s := p.rules.prepareUpdate(c)
	resync := p.owner.NeedsSync() // a full sync may restore missing rules without counting as a repair

	result, err := p.owner.Update(ctx, s.delta, func() *nft.Plan { return p.rules.withUpdate(s).buildPlan() })
	if err != nil {
		return err
	}
	if result.Repaired || resync {
		p.scheduleAllUDP(p.rules)
	}

	p.rules.commitUpdate(s)
	p.cleanUpUDP(ctx, s.old, s.new)
	p.scheduleAttemptCleanup(s.old, s.new)
	p.scheduleResets(s.old, s.new, false)
	p.trackLocalEndpoints(s.old, s.new)
	p.publishSizes()
	if result.Repaired {
		p.repairs.Add(1)
	}

	return nil
}

// withoutRemovals filters a change so that it removes neither an adopted frontend nor all of its endpoints. Before the
// first full sync the caller may just not know them yet.
func (p *nftablesPlane) withoutRemovals(c change) (out change) {
	isAdopted := func(k frontendKey) bool { l := p.rules.frontends[k]; return l != nil && l.adopted != nil }
	var kept frontendKey
	for i := range c.set {
		f := &c.set[i]
		if !f.outside && len(f.targets) == 0 && isAdopted(f.frontendKey) {
			kept = f.frontendKey
		}
		if f.claimKey() == kept {
			continue
		}

		out.set = append(out.set, *f)
		outside := f.frontendKey

		outside.outside = true
		if !f.outside && isAdopted(outside) && (i+1 == len(c.set) || c.set[i+1].frontendKey != outside) {
			out.removed = append(out.removed, outside) // external clients are now served like all others
		}
	}

	for _, k := range c.removed {
		if _, left := p.adopted[k]; !left {
			out.removed = append(out.removed, k)
		}
	}

	return out
}

func (p *nftablesPlane) wasAdopted(f *frontend) bool {
	return slices.ContainsFunc(f.targets, func(t target) bool {
		return slices.Contains(p.adopted[f.frontendKey], t.addr)
	})
}

func (p *nftablesPlane) localAddrChecker() func(netip.Addr) bool { return p.local.localAddrChecker() }

func (p *nftablesPlane) localAddrsVersion() uint64 {
	p.local.refreshCandidates()
	return p.local.version
}

// syncTable makes the kernel's table match the complete set of frontends, whatever its state.
func (p *nftablesPlane) syncTable(ctx context.Context, c change) error {
	settings := p.rules.settings
	settings.options.Liberal = p.isHostLiberal()
	next := buildRuleset(p.rules.table, settings, c.all(), p.rules.slotsOf)
	// A packet may just have read its class, so unused chains go with a later change.
	for c, n := range p.rules.classes {
		if n > 0 || p.adopted != nil {
			next.classes[c] += 0
		}
	}

	want := next.buildPlan()
	result, err := p.owner.Update(ctx, nil, func() *nft.Plan { return want })
	if err != nil {
		return err
	}

	drifted := result.Repaired
	if d := result.Delta; !drifted && p.adopted == nil && !d.Empty() && !d.Equal(nft.Diff(p.rules.buildPlan(), want)) {
		drifted = true // the kernel needed another delta than the ruleset
		p.owner.Log.Warn("nftables table was changed by another program, and has been repaired",
			"by", "proxy", "table", p.rules.table)
	}

	if drifted {
		p.scheduleAllUDP(next)
	}

	var was, is []*frontendLayout
	for k, l := range next.frontends {
		was, is = append(was, p.rules.frontends[k]), append(is, l)
	}

	for k, l := range p.rules.frontends {
		if next.frontends[k] == nil {
			was, is = append(was, l), append(is, nil)
		}
	}

	isFirstSync := p.adopted != nil
	p.rules, p.adopted, p.otherLayout = next, nil, false
	p.cleanUpUDP(ctx, was, is)
	p.scheduleAttemptCleanup(was, is)
	p.scheduleResets(was, is, isFirstSync)
	p.trackLocalEndpoints(was, is)
	p.publishSizes()
	if drifted {
		p.repairs.Add(1)
	}

	return nil
}

// repairDrift undoes changes that other programs made to the table. Reading a large table takes a second or more, so it
// reads while changes continue, and holds the lock only to copy the ruleset and to repair.
func (p *nftablesPlane) repairDrift(ctx context.Context, lock lockFunc) error {
	drifted, err := p.owner.Conn.Drifted(ctx, func() (*nft.Plan, error) {
		_, unlock, err := lock(ctx)
		if err != nil {
			return nil, err
		}

		snapshot, known := p.rules.withUpdate(rulesetUpdate{}), !p.otherLayout
		unlock()
		if known {
			return snapshot.buildPlan(), nil
		}

		return nil, nil
	})

	if !drifted || err != nil {
		return errors.Join(err, p.readAffinityOverflow(ctx))
	}

	ctx, unlock, err := lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()

	result, err := p.owner.Repair(ctx, p.rules.buildPlan())
	if err != nil || !result.Repaired {
		return err
	}

	p.scheduleAllUDP(p.rules)
	p.cleanUpUDP(ctx, nil, nil)
	p.repairs.Add(1)
	return nil
}

func (p *nftablesPlane) readCounters(ctx context.Context) (map[frontendKey]uint64, error) {
	out := map[frontendKey]uint64{}
	for _, f := range rules.Families {
		es, err := p.owner.Conn.ConcurrentReader().ReadElements(ctx, &rules.Sets[f][rules.SetPorts])
		if err != nil {
			return nil, err
		}
		decodeCounters(f, es, out)
	}
	return out, p.readAffinityOverflow(ctx)
}

// readAffinityOverflow reads how many connections found the affinity map full.
func (p *nftablesPlane) readAffinityOverflow(ctx context.Context) error {
	have, err := p.owner.Conn.ConcurrentReader().ReadLayout(ctx)
	if err != nil || have == nil {
		return err
	}

	n := uint64(0)
	for i := range have.Chains {
		for _, r := range have.Chains[i].Rules {
			if r.ID == rules.AffinityFullRule {
				n += r.Packets
			}
		}
	}

	p.mu.Lock()
	shouldLog := n > p.affinityOverflow
	p.affinityOverflow = n
	p.mu.Unlock()

	if shouldLog {
		p.owner.Log.Warn("proxy: the affinity map is full, new clients get no session affinity",
			"connections", n, "limit", rules.MaxAffinityEntries)
	}

	return nil
}

// findDrift does not use Owner.Verify, which would count adopted frontends and deferred changes as a repair later on.
func (p *nftablesPlane) findDrift(ctx context.Context, all []frontend) ([]Drift, error) {
	have, err := p.owner.Conn.Read(ctx)
	if err != nil {
		return nil, err
	}

	want := buildRuleset(p.rules.table, p.rules.settings, all, p.rules.slotsOf)
	if p.adopted == nil {
		want.keepClasses(p.rules)
	}

	var out []Drift
	for _, line := range nft.Diff(have, want.buildPlan()).Lines() {
		out = append(out, Drift{What: line})
	}

	return out, nil
}

func (p *nftablesPlane) publishSizes() {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.slots, p.moduli, p.imbalance = p.rules.slots, 0, 0
	for c, n := range p.rules.classes {
		if n > 0 && c.N&rules.RecordsAffinity == 0 {
			p.moduli++
		}
	}

	for _, e := range p.rules.imbalance {
		p.imbalance = max(p.imbalance, e)
	}
}

func (p *nftablesPlane) addStats(s *Stats) {
	s.HostProblems, s.HostWarnings = p.owner.HostWarnings()
	p.mu.Lock()
	defer p.mu.Unlock()
	s.Slots, s.Moduli, s.Imbalance, s.Forgotten = p.slots, p.moduli, p.imbalance, p.affinityOverflow
	s.Repairs, s.FlowsDeleted = p.repairs.Load(), p.flowsDeleted.Load()
}

// listProblems has nothing to report: a change that the kernel refuses fails.
func (p *nftablesPlane) listProblems() []Problem { return nil }
