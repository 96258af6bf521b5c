package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/manifests"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// loadRunningPods loads the manifests for enforcement, and warns of pods that have no address.
func (c *invocation) loadRunningPods() (*world, error) {
	o, err := c.readObjects(c.paths...)
	if err != nil {
		return nil, err
	}
	if err := c.rejectEmptiedFiles(o, c.paths); err != nil {
		return nil, err
	}

	o.addPlannedPods()
	for _, p := range o.Pods {
		if len(p.Addrs) == 0 && !p.HostNetwork {
			c.warnOnce("Pod %s has no address: it is not guarded", p.Key())
		}
	}

	return c.compileWorld(o)
}

// loadForTarget is the first loadRunningPods. It refuses a -node that the manifests do not know; a reload may empty the
// node.
func (c *invocation) loadForTarget() (*world, error) {
	w, err := c.loadRunningPods()
	if err != nil {
		return nil, err
	}

	for _, key := range c.config.Pods {
		if !slices.ContainsFunc(w.pods, func(p clusterparts.Pod) bool { return p.Key() == key }) {
			c.warnOnce("-inside: Pod %s is not among the manifests: its packets are dropped until it is", key)
		}
	}

	node := c.config.Node
	isKnown := slices.ContainsFunc(w.nodes, func(n clusterparts.Node) bool { return n.Name == node })
	hasPods := slices.ContainsFunc(w.pods, func(p clusterparts.Pod) bool { return p.Node == node })
	if node == "" || len(c.config.Pods) > 0 || isKnown || hasPods {
		return w, nil
	}

	return nil, fmt.Errorf("-node: the manifests have no Node %q and no pod on it, so nothing would be guarded", node)
}

// runPlan prints the nftables table that would be installed.
func runPlan(_ context.Context, c *invocation) (int, error) {
	w, err := c.loadForTarget()
	if err != nil {
		return exitFailed, err
	}
	if len(w.domains) > 0 {
		fmt.Fprintf(c.stderr, "firewall: the addresses of %s are not in the plan: apply asks for them\n",
			strings.Join(w.domains, ", "))
	}

	plan := w.policies.Compile(netpolicy.Target{
		Node:        c.config.Node,
		Pods:        c.config.Pods,
		Table:       c.config.Table,
		PodPrefixes: c.config.PodPrefixes,
		PodLinks:    c.config.PodLinks,
		AllowDHCP:   c.config.AllowDHCP,
		LogDenied:   true,
	})

	text := plan.String()
	return exitOK, c.printResult(fields{"elements": plan.Elements(), "plan": splitLines(text)}, text)
}

// reloadOnChange calls do whenever the files have changed, until ctx ends. A failed reload leaves the rules as they
// were.
func (c *invocation) reloadOnChange(ctx context.Context, files *manifests.Files, do func() error) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}

		if !files.Changed() {
			continue
		}

		if err := do(); err != nil && ctx.Err() == nil {
			fmt.Fprintf(c.stderr, "firewall: reload failed: %v\n", err)
		}
	}
}

// bufferStdin reads standard input into memory, so that reloads can read it again.
func (c *invocation) bufferStdin() (rewind func(), err error) {
	var text []byte
	if len(c.paths) == 0 || slices.Contains(append(c.with, c.paths...), "-") {
		text, err = io.ReadAll(c.stdin)
		if err != nil {
			return nil, fmt.Errorf("reading standard input: %w", err)
		}
	}

	rewind = func() { c.stdin = bytes.NewReader(text) }
	rewind()
	return rewind, nil
}

// enforcePolicies enforces the manifests, reloading them on change, for as long as while runs. It calls announce after
// each load.
func (c *invocation) enforcePolicies(
	ctx context.Context, announce func(*world, netpolicy.Stats) error, while func(*netpolicy.Enforcer) error,
) (code int, err error) {
	files := manifests.NewFiles(c.paths...)
	rewind, err := c.bufferStdin()
	if err != nil {
		return exitFailed, err
	}

	w, err := c.loadForTarget()
	if err != nil {
		return exitFailed, err
	}

	if len(c.config.PodLinks)+len(c.config.Pods) == 0 && !c.config.AllowUnlistedAddrs {
		return exitUsage, errors.New("needs -links with the names of the pods' links, -inside or -allow-unlisted")
	}

	c.config.LogDenied = true // for -log, or a concurrent watch command

	enforcer, err := netpolicy.Open(c.config)
	if err != nil {
		return exitFailed, err
	}

	defer func() {
		if err = errors.Join(err, enforcer.Close()); err != nil {
			code = exitFailed
		}
	}()

	if err := applyPolicies(ctx, enforcer, w); err != nil {
		return exitFailed, err
	}

	names, err := c.startResolver(ctx, enforcer, w)
	if err != nil {
		return exitFailed, err
	}

	if err := announce(w, enforcer.Stats()); err != nil {
		return exitFailed, errors.Join(err, names.stopResolver())
	}

	// Only this goroutine uses names until wg.Wait returns.
	reloadCtx, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		c.reloadOnChange(reloadCtx, files, func() error {
			rewind()
			next, err := c.loadRunningPods()
			if err != nil {
				return err
			}
			if err := applyPolicies(reloadCtx, enforcer, next); err != nil {
				return err
			}

			// The policies are in force by now, so they are announced even if the resolver fails.
			names, err = c.updateResolver(reloadCtx, names, enforcer, next)
			return errors.Join(err, announce(next, enforcer.Stats()))
		})
	})

	err = while(enforcer)
	stop()
	wg.Wait()
	return exitOK, errors.Join(err, names.stopResolver())
}

// applyPolicies goes on after a link that is not filtered, since exiting would open all other links too. The enforcer
// logs the link, and the announcement does not say "in force".
func applyPolicies(ctx context.Context, enforcer *netpolicy.Enforcer, w *world) error {
	err := enforcer.Apply(ctx, w.policies)
	if _, isOfLink := errors.AsType[*netpolicy.LinkError](err); isOfLink {
		return nil
	}
	return err
}

// updateResolver returns the resolver for w: the running one if it still suits, or a new one, or nil after an error.
func (c *invocation) updateResolver(
	ctx context.Context, running *domainResolver, enforcer *netpolicy.Enforcer, w *world,
) (*domainResolver, error) {
	if !running.needsRestart(c, w) {
		return running, nil
	}

	if err := running.stopResolver(); err != nil {
		return nil, fmt.Errorf("stopping the resolver for domain names: %w", err)
	}

	return c.startResolver(ctx, enforcer, w)
}

// runApply enforces the policies until ctx ends.
func runApply(ctx context.Context, c *invocation) (int, error) {
	return c.enforcePolicies(ctx, c.announcePolicies, func(enforcer *netpolicy.Enforcer) error {
		if c.log {
			if err := c.printDenials(ctx, enforcer); err != nil {
				return err
			}
		}

		<-ctx.Done()
		counters, err := enforcer.Counters(context.WithoutCancel(ctx))
		if err != nil {
			return err
		}

		return c.printCounters(counters)
	})
}

// announcePolicies says what a load has achieved.
func (c *invocation) announcePolicies(w *world, s netpolicy.Stats) error {
	effect := describeEffect(s.HostProblems)
	if s.Guarded == 0 && s.HostProblems == 0 {
		effect = "loaded"
	}

	return c.printResult(fields{
		"policies":     s.Policies,
		"pods":         len(w.pods),
		"guarded":      s.Guarded,
		"selected":     s.Selected,
		"hostWarnings": splitLines(s.HostWarnings),
	},
		fmt.Sprintf("%d policies over %d pods are %s: %d pods guarded here, %d of them under a policy",
			s.Policies, len(w.pods), effect, s.Guarded, s.Selected))
}

func (c *invocation) printCounters(n netpolicy.Counters) error {
	egress := n.Egress.Denied.Packets
	ingress := n.Ingress.Denied.Packets
	limited := n.Egress.Limited.Packets + n.Ingress.Limited.Packets

	lines := []string{
		fmt.Sprintf("packets denied: %d egress, %d ingress, %d with an unknown address",
			egress, ingress, n.Unknown.Packets),
	}
	if limited > 0 {
		lines = append(lines, fmt.Sprintf("  %d beyond the limits of rules", limited))
	}
	if n.Spoofed.Packets+n.Cut.Packets > 0 {
		lines = append(lines, fmt.Sprintf("  %d spoofed, %d of flows that were cut", n.Spoofed.Packets, n.Cut.Packets))
	}

	byPolicies := []fields{}
	for _, x := range n.ByPolicies {
		lines = append(lines, fmt.Sprintf("  %d %s by %v", x.Denied.Packets, x.Direction, x.Policies))
		byPolicies = append(byPolicies, fields{
			"packets":   x.Denied.Packets,
			"direction": x.Direction,
			"by":        ruleNames(x.Policies),
		})
	}

	denied := fields{
		"egress":  egress,
		"ingress": ingress,
		"unknown": n.Unknown.Packets,
		"limited": limited,
		"spoofed": n.Spoofed.Packets,
		"cut":     n.Cut.Packets,
	}

	return c.printResult(fields{"denied": denied, "byPolicies": byPolicies}, strings.Join(lines, "\n"))
}

// runWatch prints the flows that the policies would deny, and those that a running firewall denies. It uses a dry-run
// table of its own, so it can try policies before they are in force.
func runWatch(ctx context.Context, c *invocation) (int, error) {
	c.config.DryRun = true
	c.config.Table = cmp.Or(c.config.Table, "clusterparts-watch")
	announce := func(_ *world, s netpolicy.Stats) error {
		_, err := fmt.Fprintf(c.stderr, "firewall: watching %d policies over %d pods\n", s.Policies, s.Guarded)
		return err
	}
	return c.enforcePolicies(ctx, announce, func(enforcer *netpolicy.Enforcer) error {
		return c.printDenials(ctx, enforcer)
	})
}

// printDenials prints denied flows until ctx ends.
func (c *invocation) printDenials(ctx context.Context, enforcer *netpolicy.Enforcer) error {
	for d, err := range enforcer.Denied(ctx) {
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return err
		}

		denial := fields{
			"time":      d.Time,
			"proto":     d.Flow.Proto,
			"source":    d.Flow.Src,
			"target":    d.Flow.Dst,
			"from":      d.Src,
			"to":        d.Dst,
			"direction": d.Direction,
			"spoofed":   d.Spoofed,
			"limited":   d.Limited,
			"decision":  answerOf(d.Decision),
		}
		if err := c.printResult(denial, d.String()); err != nil {
			return err
		}
	}

	return nil
}
