package zones

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Config configures an Enforcer. The zero value protects the network namespace of the calling thread.
type Config struct {
	// NetNS is the path of the network namespace (/run/netns/x, /proc/self/fd/7). Default: the namespace of the thread
	// that calls Open.
	NetNS string
	// Table is the name of the nftables table (family inet), 1 to 100 letters, digits, '-' and '_'; the table belongs
	// to one Enforcer at a time. Default: clusterparts-zones.
	Table string
	// Cut ends established flows that new rules forbid: each end of a TCP flow gets a reset at its next packet, and
	// other packets are dropped. Cut also ends the connections to a target that their Forward rule has lost. With Cut,
	// the Enforcer reads the whole conntrack table after each change. Default: such flows continue. UDP flows follow a
	// Forward rule to its new target regardless.
	Cut bool
	// OnClose selects whether Close removes the table. Default: Keep, so that the host is not left open when the
	// process ends.
	OnClose OnClose
	// VerifyEvery is how often the kernel's table is read back, and repaired if another program changed it; at least 1
	// s. A deleted table, as after "nft flush ruleset", is restored within a second or two. A negative value turns both
	// off. Default: 5 minutes.
	VerifyEvery time.Duration
	// Logger receives a line for each repair, each failed repair and each problem of the host. Default: no logging.
	Logger *slog.Logger
}

// OnClose selects what happens to the rules when an Enforcer is closed.
type OnClose uint8

// The values of OnClose.
const (
	Keep   OnClose = iota // the rules stay in force, and the next Enforcer of the table adopts them
	Remove                // the rules are removed, and all traffic passes
)

// ErrInUse is returned by Open if another Enforcer, in any process, has locked the same table in the same network
// namespace. The lock is released by Close, or when the process ends for any reason.
var ErrInUse = nft.ErrInUse

// Stats holds the gauges and counters of an Enforcer.
type Stats struct {
	Zones    int    // in force, without Host
	Rules    int    // in force
	Commits  uint64 // transactions that changed something
	Failures uint64 // updates of the kernel that failed
	Cut      uint64 // established flows that were ended; 0 unless Config.Cut is set
	Repairs  uint64 // times the table was restored after another program changed it

	// HostProblems counts the settings and features that the host lacks for the rules to take effect. The host is
	// checked by Open, when the needs change, and every 30 s, or every VerifyEvery if that is shorter. See the package
	// comment.
	HostProblems int
	HostWarnings string // a line for each, such as "net.ipv4.ip_forward: is 0, …"
}

// Enforcer keeps the nftables of a network namespace equal to a Firewall. A table left by an earlier process stays in
// force until the first Apply, which changes nothing if the firewall is the same. An Enforcer is safe for concurrent
// use.
//
// If zones select pods, feed the Enforcer from a watch:
//
//	clusterparts.Follow(ctx, e.Sync, clusterparts.In(pods, e.SetPod, e.DeletePod))
type Enforcer struct {
	owner  *nft.Owner // its Revision is that of the pods
	table  string
	cut    bool // Config.Cut
	routes *rtnetlink.Conn

	mu    sync.Mutex
	stats Stats
	needs *nft.HostNeeds // of the firewall in force; a pointer, because Enforcer was released as a comparable type

	// Guarded by the owner's lock.
	pods          *podIndex
	fw            *Firewall       // in force; nil before the first Apply
	staleForwards *forwardTargets // whose flows may have the wrong target; nil once they have been checked
	revokePending bool            // the table has changed since flows were last checked
}

// Open validates the configuration, has the kernel try the rules, and checks the host (see Stats). Open changes no
// rules. The error is a *clusterparts.FieldError for each invalid field, or matches errors.ErrUnsupported if the kernel
// lacks a feature, os.ErrPermission if the process may not use nftables, or ErrInUse if another Enforcer has the table.
func Open(cfg Config) (*Enforcer, error) {
	c := nft.OwnerConfig{
		Component:        "netpolicy/zones",
		NetNS:            cfg.NetNS,
		Table:            cmp.Or(cfg.Table, nft.ZonesTable),
		Conntrack:        true,
		RemoveOnClose:    cfg.OnClose == Remove,
		SyncByGeneration: true, // see generationDelta
		VerifyEvery:      cfg.VerifyEvery,
		Logger:           cfg.Logger,
	}

	f := validation.FieldErrors{Object: "zones.Config"}
	c.Validate(f.Addf)
	if cfg.OnClose > Remove {
		f.Addf("OnClose", "%d is neither Keep nor Remove", cfg.OnClose)
	}

	if err := f.Err(); err != nil {
		return nil, err
	}

	trial, err := Parse(trialFirewall)
	if err != nil {
		return nil, err
	}

	c.Trial = &trial.Compile(c.Table).table
	owner, err := nft.OpenOwner(c)
	if err != nil {
		return nil, fmt.Errorf("netpolicy/zones: opening: %w", err)
	}

	routes, err := rtnetlink.Dial(cfg.NetNS)
	if err != nil {
		return nil, fmt.Errorf("netpolicy/zones: opening: %w", owner.Abort(err))
	}
	owner.AddCloser(routes)

	e := &Enforcer{
		owner:  owner,
		table:  c.Table,
		cut:    cfg.Cut,
		routes: routes,
		pods:   newPodIndex(),
		needs:  new(new(definition).hostNeeds()),
	}

	owner.WatchHost(e.currentHostNeeds)
	owner.StartRepairLoop(e.repairFirewall)
	return e, nil
}

// Close cancels all calls in progress, and removes the rules if Config.OnClose is Remove.
func (e *Enforcer) Close() error { return e.owner.Close() }

// Done is closed when Close has finished. Nothing else stops an Enforcer.
func (e *Enforcer) Done() <-chan struct{} { return e.owner.Done() }

// Err returns nil until Done is closed, and then an error that matches clusterparts.ErrClosed.
func (e *Enforcer) Err() error { return e.owner.Err() }

// Stats returns the current statistics.
func (e *Enforcer) Stats() Stats {
	e.mu.Lock()
	defer e.mu.Unlock()
	s := e.stats
	s.HostProblems, s.HostWarnings = e.owner.HostWarnings()
	return s
}

// Apply puts a firewall in force and returns once the firewall is in force. Applying the same firewall again changes
// nothing. Each packet sees either the old or the new rules, and if the kernel rejects the new rules, the old rules
// stay. Pods come from SetPod, not from [Firewall.With]; if a zone selects pods, Apply waits for the first Sync. See
// Config.Cut for established connections.
func (e *Enforcer) Apply(ctx context.Context, fw *Firewall) error {
	if fw == nil || len(fw.def.Zones) == 0 {
		return &clusterparts.FieldError{Object: firewallObject, Reason: "was not made by New, Parse or UnmarshalJSON"}
	}
	if slices.ContainsFunc(fw.def.Zones, func(z Zone) bool { return z.Pods != nil }) {
		if err := e.owner.Revision.Wait(ctx, 0); err != nil {
			return fmt.Errorf("netpolicy/zones: waiting for pods: %w", err)
		}
	}

	fw = new(*fw) // UnmarshalJSON may overwrite the caller's
	return e.owner.Do(ctx, func(ctx context.Context) error {
		have, err := e.planInForce(ctx)
		if err != nil {
			return err
		}
		if have == nil {
			e.owner.AdoptConnections(ctx)
		}

		want := e.planOf(fw)
		old, d := e.fw, (*nft.Delta)(nil)
		if old != nil {
			d = generationDelta(have, want)
		}

		e.fw = fw
		if err := e.updateKernel(ctx, d); err != nil {
			e.fw = old
			return err
		}

		if old == nil || !d.Empty() {
			e.noteForwards(have, want)
		}

		e.mu.Lock()
		e.stats.Zones, e.stats.Rules = len(fw.def.Zones), len(fw.def.Rules)
		e.needs = new(fw.def.hostNeeds())
		e.mu.Unlock()

		e.owner.CheckHost()
		return e.revokeIfPending(ctx)
	})
}

// planInForce returns the table as the last Apply left it, which may have been that of an earlier process, or nil.
func (e *Enforcer) planInForce(ctx context.Context) (*nft.Plan, error) {
	if e.fw != nil {
		return e.desiredPlan(), nil
	}

	plan, err := e.owner.Conn.Read(ctx)
	if err != nil {
		return nil, fmt.Errorf("netpolicy/zones: reading the table: %w", err)
	}
	return plan, nil
}

// desiredPlan returns the table that the kernel should have. The caller holds the owner's lock, and e.fw is set.
func (e *Enforcer) desiredPlan() *nft.Plan { return e.planOf(e.fw) }

func (e *Enforcer) planOf(fw *Firewall) *nft.Plan {
	return &fw.withPodIndex(e.pods).Compile(e.table).table
}

// updateKernel brings the kernel to the desired plan: by d, or by a full sync if d is nil.
func (e *Enforcer) updateKernel(ctx context.Context, d *nft.Delta) error {
	return e.recordUpdate(e.owner.Update(ctx, d, e.desiredPlan))
}

// recordUpdate counts the outcome of an update or repair, and notes whether flows must be checked again.
func (e *Enforcer) recordUpdate(r nft.Result, err error) error {
	e.mu.Lock()
	defer e.mu.Unlock()

	if err != nil {
		e.stats.Failures++
		return fmt.Errorf("netpolicy/zones: applying: %w", err)
	}

	if !r.Delta.Empty() {
		e.stats.Commits++
		e.revokePending = true
	}

	if r.Repaired {
		e.stats.Repairs++
	}

	return nil
}

// generationDelta returns a delta that loads a new generation if the plans differ at all. Within one transaction the
// kernel changes a map at once, but an interval set slightly later: a packet in between would find its class but no
// rules.
func generationDelta(have, want *nft.Plan) *nft.Delta {
	d := nft.Diff(have, want)
	d.Rebuild = !d.Empty()
	return d
}

// SetPod adds or updates a pod, and returns when the kernel has its zone. Before the first Sync, SetPod only records
// the pod.
func (e *Enforcer) SetPod(p clusterparts.Pod) error {
	f := validation.FieldErrors{Object: "Pod " + p.Key()}
	for i, a := range p.Addrs {
		if !a.IsValid() || a.Zone() != "" {
			f.Addf(fmt.Sprintf("status.podIPs[%d]", i), "%s is not a valid pod address", a)
		}
	}

	if err := f.Err(); err != nil {
		return err
	}

	return e.applyPodChange(p.Key(), p.Addrs, func() { e.pods.indexPod(p) })
}

// DeletePod removes a pod. An unknown key is not an error.
func (e *Enforcer) DeletePod(key string) error {
	return e.applyPodChange(key, nil, func() { e.pods.unindexPod(key) })
}

// applyPodChange calls change on the pod index, and updates the elements for the pod's old and new addresses.
func (e *Enforcer) applyPodChange(key string, addrs []netip.Addr, change func()) error {
	return e.owner.Do(context.Background(), func(ctx context.Context) error {
		addrs = slices.Concat(addrs, e.pods.pods[key].Addrs)
		if _, synced := e.owner.Revision.Get(); !synced || e.fw == nil {
			change()
			return nil
		}

		before := e.podElements(addrs)
		change()

		after := e.podElements(addrs)
		d := &nft.Delta{Table: e.table}
		for i := range nft.IPFamilies {
			if del, add := nft.DiffElements(before[i].Elements, after[i].Elements); len(del)+len(add) > 0 {
				d.Elements = append(d.Elements, nft.ElementDelta{Set: &after[i], Del: del, Add: add})
			}
		}

		if !d.Empty() || e.owner.NeedsSync() {
			if err := e.updateKernel(ctx, d); err != nil {
				return err
			}
		}

		return e.revokeIfPending(ctx)
	})
}

// podElements returns the pod set of each family, with only the elements for addrs.
func (e *Enforcer) podElements(addrs []netip.Addr) (sets [2]nft.Set) {
	number := e.fw.def.zoneNumbers()
	seen := map[netip.Addr]bool{}
	for _, a := range addrs {
		a = a.Unmap()
		if zone := e.pods.zoneOfOwner(&e.fw.def, a); zone > 0 && !seen[a] {
			s := &sets[nft.FamilyOf(a).Index]
			s.Elements = append(s.Elements, podElement(a, number[zone]))
		}
		seen[a] = true
	}

	for i, f := range nft.IPFamilies {
		shape := podSet(f)
		shape.Elements = sets[i].Elements
		nft.SortElements(shape.Elements)
		sets[i] = shape
	}

	return sets
}

// Sync reports that SetPod has been given a complete snapshot of the pods, as of revision rev.
func (e *Enforcer) Sync(rev uint64) error {
	_, end, err := e.owner.BeginCall(context.Background())
	if err != nil {
		return err
	}
	defer end()
	e.owner.Revision.Set(rev)
	return nil
}

// WaitRevision waits for a Sync with rev or later (0: any). WaitRevision fails with the context's error or
// clusterparts.ErrClosed.
func (e *Enforcer) WaitRevision(ctx context.Context, rev uint64) error {
	return e.owner.Revision.Wait(ctx, rev)
}

// Drift is a difference between what the kernel's table should be and what it is.
type Drift struct {
	What string // one line, such as "- rule input own": '-' marks a surplus object, '+' a missing one
}

// Verify compares the kernel's table with the desired table, and changes nothing. The next Apply, pod change or
// periodic check repairs the differences. Before the first Apply, Verify finds no differences.
func (e *Enforcer) Verify(ctx context.Context) ([]Drift, error) {
	var found []Drift
	err := e.owner.Do(ctx, func(ctx context.Context) error {
		if e.fw == nil {
			return nil
		}

		lines, err := e.owner.Verify(ctx, e.desiredPlan())
		if err != nil {
			return fmt.Errorf("netpolicy/zones: verifying: %w", err)
		}

		for _, line := range lines {
			found = append(found, Drift{What: line})
		}

		return nil
	})

	return found, err
}

// repairFirewall undoes changes by other programs, and retries a revocation of flows that failed.
func (e *Enforcer) repairFirewall(ctx context.Context) error {
	return e.owner.Do(ctx, func(ctx context.Context) error {
		if e.fw == nil {
			return nil
		}
		if err := e.recordUpdate(e.owner.Repair(ctx, e.desiredPlan())); err != nil {
			return err
		}
		return e.revokeIfPending(ctx)
	})
}
