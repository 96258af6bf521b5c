package netpolicy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/netpolicy/internal/links"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
	"github.com/clusterparts/clusterparts/netpolicy/internal/tags"
)

// Config configures an Enforcer. On a node it needs PodLinks, and inside a pod Pods.
type Config struct {
	// Node is the name of this node. Only this node's pods are guarded; other nodes guard their own pods. Default: all
	// pods are guarded. See ErrUnknownNode and Stats.Guarded.
	//
	// A packet from a guarded pod's address is dropped as spoofed unless it arrives through the interface that the
	// route to the pod uses. So a pod cannot send before the node has a route to it.
	Node string
	// NetNS is the path of the network namespace whose packets are filtered (/run/netns/x, /proc/self/fd/7). Default:
	// the namespace of the thread that calls Open.
	NetNS string
	// Pods lists, as namespace/name, the pods whose own network namespace NetNS is. Only these pods are then guarded,
	// regardless of Node, as their packets leave and enter. Traffic within the namespace passes. Other packets are
	// dropped unless they are from or to an address of these pods, so nothing passes until the policies contain the
	// pods. The Enforcer keeps the namespace alive until Close. Default: NetNS is the namespace of a node, which
	// forwards for pods.
	Pods []string
	// Table is the name of the nftables table (family inet), 1 to 100 letters, digits, '-' and '_'; the table belongs
	// to one Enforcer at a time. While PodLinks names a bridge, there is also a table of the family bridge, with
	// "-tags" after this name. Default: clusterparts-policy.
	Table string
	// PodPrefixes are networks reserved for pods. Packets from or to an address in them that no pod has are dropped.
	// List only this node's prefixes, because the prefixes of other nodes include their bridge and tunnel addresses.
	// PodPrefixes cannot be combined with Pods. Default: none.
	PodPrefixes []netip.Prefix
	// PodLinks names the node's links that lead to its pods alone: veths, taps or bridges, but not a bridge's ports. A
	// trailing '*' matches any rest, as in "veth*". On these links only the Addrs of guarded pods pass, whether or not
	// a policy selects the pod, and the source of every packet is checked. A link that cannot be filtered gives a
	// *LinkError. PodLinks is required, except with AllowUnlistedAddrs, and cannot be combined with Pods.
	PodLinks []string
	// AllowUnlistedAddrs is for pods that share a bridge with other machines, which PodLinks would cut off. Outside
	// PodLinks, only the pods' Addrs are filtered: link-local and other addresses, broadcast and multicast bypass the
	// policies, and the pods count as Unprotected. Such a bridge gives a *LinkError if br_netfilter is off for a family
	// of its pods. AllowUnlistedAddrs cannot be combined with Pods. Default: PodLinks is required.
	AllowUnlistedAddrs bool
	// AllowDHCP is for pods that get their addresses by DHCP. Whatever the policies say, UDP then passes on a pod's
	// link between the ports 68 and 67, or 546 and 547, and from any port to port 546 between link-local addresses.
	// Any pod of a bridge can use these ports, also for other data. Default: they are ports like any other.
	AllowDHCP bool
	// KeepEstablished lets established flows continue although new policies forbid them. Default: they are cut. Their
	// packets are dropped, and after 5 s each end of a TCP flow gets a reset on its next packet. A flow that is allowed
	// again before a reset goes on.
	KeepEstablished bool
	// LogDenied makes the kernel log denied packets, which Denied reads. Default: they are only counted.
	LogDenied bool
	// DryRun lets denied packets pass, but counts and (with LogDenied) logs them as if they were dropped. This applies
	// to the first packet of each connection. Stats.Cut counts the flows that would be cut.
	DryRun bool
	// NameGrace extends the TTL passed to Resolved, for clients that cache addresses longer, as Java does. A negative
	// value means none. Default: 1 minute.
	NameGrace time.Duration
	// OnClose determines what Close does with the table. Default: Keep, because removing the rules would leave every
	// pod open during each restart and upgrade. (A service proxy protects nothing, so it removes its rules by default.)
	OnClose OnClose
	// VerifyEvery is how often the kernel's table is read back and repaired if another program changed it; at least 1
	// s. A deleted table, as after "nft flush ruleset", is restored within a second or two regardless. A negative value
	// disables both checks. Default: 5 minutes.
	VerifyEvery time.Duration
	// Logger receives a line for each repair, each problem of the host, and each change that the kernel rejects.
	// Default: none.
	Logger *slog.Logger
}

// OnClose determines what happens to the rules when an Enforcer is closed.
type OnClose uint8

// The values of OnClose.
const (
	Keep   OnClose = iota // the rules stay in force, and the next Enforcer of the table adopts them
	Remove                // the rules are deleted, which leaves every pod open
)

// ErrNotSynced is returned by Apply for nil, and for Policies taken from a Tracker before its first Sync, which may be
// incomplete.
var ErrNotSynced = errors.New("netpolicy: the policies come from a tracker that is not synced yet")

// ErrInUse is returned by Open if another Enforcer, in any process, owns the same table in the same network namespace.
// The table is released by Close, or when the owning process ends for any reason.
var ErrInUse = nft.ErrInUse

// Stats holds an Enforcer's gauges and counters.
type Stats struct {
	Policies int    // in force
	Elements int    // in the kernel
	Pinned   int    // pods from Add that no followed revision guards yet
	Names    int    // unexpired addresses from Resolved
	Revision uint64 // in force
	Commits  uint64 // transactions that changed something
	Changed  uint64 // elements added and removed
	Failures uint64 // changes that could not be applied
	Cut      uint64 // times that an open flow became forbidden; 0 with Config.KeepEstablished
	Repairs  uint64 // times that the table was repaired after an outside change

	// Guarded counts the pods of Node to which the kernel routes by a filtered link of PodLinks, at all their
	// addresses, or the pods of Pods. Pods without an address of their own do not count.
	Guarded      int
	Unprotected  int // the other pods of Node: they are not connected yet, or may bypass the rules
	Selected     int // guarded pods to which a policy applies; the others are open
	UnreadLabels int // guarded pods with metadata in Pod.Unread; a policy may miss them, so each is logged

	// HostProblems counts the settings and features that the host lacks for the rules to take effect. The host is
	// checked by Open, when the needs change, and every 30 s, or every VerifyEvery if that is shorter. See the package
	// comment.
	HostProblems int
	HostWarnings string // a line for each, such as "net.ipv4.ip_forward: is 0, …"
}

// Enforcer keeps an nftables table in sync with policies. A table left by an earlier process stays in force until the
// first Apply, or the first snapshot in Follow, which changes only what differs. All methods are safe for concurrent
// use.
type Enforcer struct {
	cfg         Config
	target      Target // PodPrefixes changes under both the table's lock and mu
	sourceCheck rules.SourceCheck
	owner       *nft.Owner
	ns          *os.File // the network namespace, as Denied may run on another thread; nil unless LogDenied
	linkWatcher *links.Watcher
	tagsTable   *tags.Table // used under the table's lock

	cuts        cutState
	past        addressPast
	firstCommit chan struct{} // closed once policies are in the kernel

	// Guarded by the table's lock, which is held while talking to the kernel.
	local          *localPods             // nil before the first commit
	elements       any                    // the last desired content (see elementsOf); nil before the first commit
	linksUnwritten bool                   // the kernel has rejected a change of links
	repairsTags    bool                   // repairTagsTable has been started
	noted          *Policies              // what past and unapplied reflect; nil before the first commit
	unapplied      flowWork               // of changes that the kernel has not taken yet
	unreadLogged   *validation.Rejections // see logUnreadLabels

	mu            sync.Mutex
	closed        bool
	policies      *Policies // the desired policies, without pins and names
	isPartial     bool      // policies may have only a part of a revision; see followUntilError
	wholeSeq      uint64    // the desiredSeq from which commits have the rest of that revision
	pins          map[string]pinnedPod
	names         domainCache
	applied       *Policies    // policies with pins and names, as last committed
	base          *Policies    // applied without its names; nil if applied must be rebuilt from scratch
	inputsChanged bool         // policies or pins changed since applied was built
	changedNames  []domainAddr // names added or removed since then
	desiredSeq    uint64       // incremented by each change of policies, pins or names
	namesSeq      uint64       // desiredSeq at the last change of names
	appliedSeq    uint64       // the highest desiredSeq that is in force
	expiryTimer   *time.Timer  // calls expireNames; nil until the first name
	flowWork      flowWork     // what the commits up to applied have left for judgeFlows
	families      [2]bool      // IPv4 and IPv6: guarded pods have such addresses
	linkProblems  []string     // for the check of the host
	linkErrs      []*LinkError
	stats         Stats
}

// Open validates the configuration, has the kernel try the rules, and checks the host (see Stats). Open changes no
// rules. The error holds a *clusterparts.FieldError for each invalid field, or matches errors.ErrUnsupported (the
// kernel lacks a feature), os.ErrPermission or ErrInUse.
func Open(cfg Config) (*Enforcer, error) {
	cfg.Table = cmp.Or(cfg.Table, nft.PolicyTable)
	c := nft.OwnerConfig{
		Component:     "netpolicy",
		NetNS:         cfg.NetNS,
		Table:         cfg.Table,
		Conntrack:     true,
		RemoveOnClose: cfg.OnClose == Remove,
		VerifyEvery:   cfg.VerifyEvery,
		Logger:        cfg.Logger,
	}
	if err := cfg.validate(&c); err != nil {
		return nil, err
	}

	cfg.NameGrace = max(cmp.Or(cfg.NameGrace, defaultNameGrace), 0)
	cfg.Pods, cfg.PodLinks = slices.Clone(cfg.Pods), slices.Clone(cfg.PodLinks)
	cfg.PodPrefixes = slices.Clone(cfg.PodPrefixes)

	target := Target{
		Node:        cfg.Node,
		Pods:        cfg.Pods,
		Table:       cfg.Table,
		PodPrefixes: cfg.PodPrefixes,
		PodLinks:    cfg.PodLinks,
		AllowDHCP:   cfg.AllowDHCP,
		LogDenied:   cfg.LogDenied,
		DryRun:      cfg.DryRun,
	}

	// The kernel tries the rules of an empty table, so that a missing feature shows now and not at the first Apply.
	sourceCheck := rules.SourceCheckFor(nft.RunningKernel())
	c.Trial = snapshot{}.compilePlan(rules.Target(target), sourceCheck)

	owner, err := nft.OpenOwner(c)
	if err != nil {
		return nil, fmt.Errorf("netpolicy: opening: %w", err)
	}

	e := &Enforcer{
		cfg:         cfg,
		target:      target,
		sourceCheck: sourceCheck,
		owner:       owner,
		firstCommit: make(chan struct{}),
		pins:        map[string]pinnedPod{},
		unreadLogged: validation.NewRejections(owner.Log,
			"netpolicy: labels of a guarded pod may be missing, so it may escape its policies"),
	}

	// Denied opens the log later, possibly from a thread in another namespace.
	if cfg.LogDenied {
		e.ns, err = os.Open(cmp.Or(cfg.NetNS, "/proc/thread-self/ns/net"))
		if err != nil {
			return nil, owner.Abort(fmt.Errorf("netpolicy: opening the network namespace: %w", err))
		}
		owner.AddCloser(e.ns)
	}

	owner.WatchHost(e.hostNeeds)
	if err := e.startJudging(); err != nil {
		return nil, owner.Abort(fmt.Errorf("netpolicy: opening a socket for routes: %w", err))
	}
	if err := e.watchLinks(); err != nil {
		return nil, owner.Abort(fmt.Errorf("netpolicy: watching the links: %w", err))
	}

	// This is the last step that can fail, since Abort must not remove the table.
	e.tagsTable, err = tags.Open(cfg.NetNS, cfg.Table+"-tags", cfg.OnClose == Remove)
	if err != nil {
		return nil, owner.Abort(fmt.Errorf("netpolicy: opening a socket for the rules of bridges: %w", err))
	}
	owner.AddCloser(e.tagsTable)

	owner.StartRepairLoop(e.repairDrift)
	return e, nil
}

// validate checks the fields of cfg, and those that owner has taken from it.
func (cfg *Config) validate(owner *nft.OwnerConfig) error {
	f := newValidator("netpolicy.Config")
	owner.Validate(f.addFault)

	for i, k := range cfg.Pods {
		if ns, name, ok := strings.Cut(k, "/"); !ok || ns == "" || name == "" || strings.Contains(name, "/") {
			f.addFault(fmt.Sprintf("Pods[%d]", i), "%q is not namespace/name", k)
		}
	}
	checkPodPrefixes(f, cfg.PodPrefixes, cfg.Pods)
	checkPodLinks(f, cfg)

	if cfg.OnClose > Remove {
		f.addFault("OnClose", "%d is neither Keep nor Remove", cfg.OnClose)
	}

	return f.Err()
}

// Close cancels all calls in progress, and removes the rules if Config.OnClose is Remove.
func (e *Enforcer) Close() error {
	e.mu.Lock()
	e.closed = true
	if e.expiryTimer != nil {
		e.expiryTimer.Stop()
	}
	e.mu.Unlock()

	if e.cfg.OnClose == Keep && e.past.hasUnwritten() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		_ = e.writePast(ctx) // a failure loses what a crash would lose
		cancel()
	}

	return e.owner.Close()
}

// Done is closed when Close has finished. An Enforcer never stops by itself.
func (e *Enforcer) Done() <-chan struct{} { return e.owner.Done() }

// Err returns nil until Done is closed, and then an error that matches clusterparts.ErrClosed.
func (e *Enforcer) Err() error { return e.owner.Err() }

// Apply enforces p and returns once it is in force. Only the difference is written: in place if it fits a transaction,
// and otherwise by switching to a new generation of the table. Either way each packet sees the old rules or the new
// rules. Pods from Add stay until p guards them. After a *LinkError, p is in force on the other links.
func (e *Enforcer) Apply(ctx context.Context, p *Policies) error {
	ctx, end, err := e.owner.BeginCall(ctx)
	if err != nil {
		return err
	}
	defer end()

	if err := e.applyPolicies(ctx, p, false); err != nil {
		return err
	}
	return e.linkErrors()
}

func (e *Enforcer) applyPolicies(ctx context.Context, p *Policies, isPartial bool) error {
	if p == nil || !p.synced {
		return ErrNotSynced
	}

	if err := e.checkNodeKnown(ctx, p); err != nil {
		return err
	}

	e.mu.Lock()
	wasPartial := e.isPartial
	e.policies, e.isPartial = p, isPartial
	e.releasePins()

	e.inputsChanged = true
	e.desiredSeq++
	seq := e.desiredSeq
	if wasPartial {
		e.wholeSeq = seq
	}
	e.mu.Unlock()

	return e.enforceUpTo(ctx, seq)
}

// Follow enforces the policies of t until ctx ends, and then returns nil. Follow changes nothing before t is synced.
// Changes that the kernel rejects are retried with backoff. Follow returns an error only if retrying cannot help: the
// process lacks permission, the kernel lacks support, the node is unknown (ErrUnknownNode), or the Enforcer was closed.
//
// If t has revisions, Follow cuts flows at the next Sync, or after a second without a change, so that half of a
// transaction or of a resync cuts nothing.
func (e *Enforcer) Follow(ctx context.Context, t *Tracker) error {
	run, end, err := e.owner.BeginCall(ctx)
	if err != nil {
		return err
	}
	defer end()

	backoff := retry.Backoff{First: 50 * time.Millisecond, Max: 10 * time.Second}
	for last := ""; ; {
		applied, err := e.followUntilError(run, t)
		switch {
		case ctx.Err() != nil:
			return nil
		case run.Err() != nil:
			return context.Cause(run)
		case errors.Is(err, os.ErrPermission) || errors.Is(err, errors.ErrUnsupported) ||
			errors.Is(err, ErrUnknownNode):
			return err
		case applied:
			backoff.Reset()
			last = ""
		}

		if reason := fmt.Sprint(err); reason != last {
			last = reason
			e.owner.Log.Error("netpolicy: applying policies failed; the previous ones stay in force",
				"table", e.cfg.Table, "error", err)
		}

		retry.Sleep(run, backoff.Next())
	}
}

// followUntilError applies the snapshots of t, and reports whether any took effect. It starts with the latest, which
// may no longer have what the kernel rejected before.
func (e *Enforcer) followUntilError(ctx context.Context, t *Tracker) (applied bool, _ error) {
	quiet := time.AfterFunc(math.MaxInt64, func() {
		if err := e.completePolicies(ctx); err != nil && ctx.Err() == nil {
			e.owner.Log.Error("netpolicy: cutting flows failed until the next change", "error", err)
		}
	})
	defer quiet.Stop()

	var last uint64
	for ev, err := range t.Watch(ctx) {
		quiet.Stop()
		isPartial := ev.Revision > 0 && ev.Revision == last // more changes and a Sync may be on their way
		switch {
		case err != nil:
		case ev.Op == clusterparts.Put:
			err = e.applyPolicies(ctx, ev.Value, isPartial)
		default:
			err = e.completePolicies(ctx)
		}
		if err != nil {
			return applied, err
		}

		if isPartial && ev.Op == clusterparts.Put {
			quiet.Reset(cutDelay)
		}

		applied, last = true, ev.Revision
		if ev.Op == clusterparts.Progress {
			e.mu.Lock()
			e.stats.Revision = max(e.stats.Revision, ev.Revision)
			e.mu.Unlock()
			e.owner.Revision.Set(ev.Revision)
		}
	}

	return applied, ctx.Err()
}

// WaitRevision waits until policies of revision rev or later are in force; 0 waits for any policies. WaitRevision fails
// with ctx's error or clusterparts.ErrClosed. After a *LinkError, the revision is in force on the other links.
func (e *Enforcer) WaitRevision(ctx context.Context, rev uint64) error {
	if err := e.owner.Revision.Wait(ctx, rev); err != nil {
		return err
	}

	// Also without a pending change: followLinks may have taken one, and not have reported it yet.
	_, _ = e.refreshLinks(ctx) // followLinks repeats and logs what fails
	return e.linkErrors()
}

// Stats returns the current gauges and counters.
func (e *Enforcer) Stats() Stats {
	e.mu.Lock()
	defer e.mu.Unlock()
	s := e.stats
	s.Pinned, s.Names = len(e.pins), len(e.names.entries)
	s.HostProblems, s.HostWarnings = e.owner.HostWarnings()
	return s
}
