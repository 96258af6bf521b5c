package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/examples/internal/manifests"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/netpolicy/zones"
)

func zonesFlags(f *flag.FlagSet, c *invocation) {
	f.StringVar(&c.from, "from", "",
		"source and incoming interface, `address@interface`; without an interface: this machine")
	f.StringVar(&c.to, "to", "",
		"destination and outgoing interface, `address:port@interface`; without an interface: this machine")
	f.StringVar(&c.proto, "proto", "TCP", "`protocol`: TCP, UDP, SCTP, or one without ports, such as ping")
	f.BoolVar(&c.apply, "apply", false, "put the table in force until interrupted, as root or with CAP_NET_ADMIN")
	withFlag(f, c, "`manifests` of the pods that zones select; may be given several times")
	kernelFlags(f, c)
	keepFlag(f, c)
	f.BoolVar(&c.cut, "cut", false, "also terminate established flows that are now forbidden")
}

// runZones prints a zone table in normalized form, decides a connection, or enforces the table.
func runZones(ctx context.Context, c *invocation) (int, error) {
	asked := c.from != "" || c.to != ""
	if len(c.paths) > 1 || asked && c.apply {
		return exitUsage, errors.New("takes one table, and either -apply or -from and -to")
	}
	if c.apply {
		return c.enforceZones(ctx)
	}
	if c.cut || c.config.OnClose == netpolicy.Keep || c.config.NetNS != "" || c.config.Table != "" {
		return exitUsage, errors.New("-cut, -keep, -netns and -table go with -apply")
	}

	fw, pods, err := c.loadZones()
	switch {
	case err != nil:
		return exitFailed, err
	case !asked:
		return exitOK, c.printResult(fw, fw.String())
	}

	p, err := c.packetFromFlags()
	if err != nil {
		return exitUsage, err
	}

	fw = fw.With(pods...)
	d := fw.Allowed(p)
	result := fields{
		"allow":      d.Allow(),
		"action":     d.Action,
		"from":       d.From,
		"to":         d.To,
		"why":        d.Why,
		"rule":       d.Rule,
		"target":     d.Target,
		"masquerade": d.Masquerade,
	}
	if err := c.printResult(result, fw.Explain(p)); err != nil {
		return exitFailed, err
	}

	if !d.Allow() {
		return exitFound, nil
	}

	return exitOK, nil
}

// loadZones reads the table, and the pods that its zones select.
func (c *invocation) loadZones() (*zones.Firewall, []clusterparts.Pod, error) {
	text, err := c.readZoneTable()
	if err != nil {
		return nil, nil, err
	}

	fw, err := zones.Parse(text)
	if err != nil {
		return nil, nil, err
	}

	if len(c.with) == 0 {
		if slices.ContainsFunc(fw.Zones(), func(z zones.Zone) bool { return z.Pods != nil }) {
			c.warnOnce("zones select pods, but there are none: name their manifests with -with")
		}
		return fw, nil, nil
	}

	o, err := c.readObjects(c.with...)
	if err != nil {
		return nil, nil, err
	}
	return fw, o.Pods, c.rejectEmptiedFiles(o, c.with)
}

func (c *invocation) readZoneTable() (string, error) {
	if len(c.paths) > 0 && c.paths[0] != "-" {
		text, err := cli.ReadText(c.paths[0])
		return string(text), err
	}

	text, err := io.ReadAll(c.stdin)
	if err != nil {
		return "", fmt.Errorf("reading standard input: %w", err)
	}

	text, err = cli.DecodeText(text)
	if err != nil {
		return "", fmt.Errorf("decoding standard input: %w", err)
	}

	return string(text), nil
}

// packetFromFlags builds the packet given by -from, -to and -proto.
func (c *invocation) packetFromFlags() (p zones.Packet, err error) {
	if c.from == "" || c.to == "" {
		return p, errors.New("needs both -from and -to")
	}

	p.Protocol = protocolFromFlag(c.proto)
	src, in, _ := strings.Cut(c.from, "@")
	dst, out, _ := strings.Cut(c.to, "@")
	p.In, p.Out = in, out

	p.Src, err = netip.ParseAddr(src)
	if err != nil {
		return p, fmt.Errorf("-from: %w; it is as in 10.1.0.7@eth0", err)
	}

	if !hasPorts(p.Protocol) {
		p.Dst, err = netip.ParseAddr(dst)
		if err != nil {
			return p, fmt.Errorf("-to: %w; it is as in 10.2.0.9@eth1, for %s has no ports", err, p.Protocol)
		}
		return p, nil
	}

	to, err := netip.ParseAddrPort(dst)
	if err != nil {
		return p, fmt.Errorf("-to: %w; it is as in 10.2.0.9:22@eth1 or [fd00::9]:22@eth1", err)
	}

	p.Dst, p.Port = to.Addr(), to.Port()
	return p, nil
}

// enforceZones enforces the table, reloading it on change, until ctx ends. It then prints the counters.
func (c *invocation) enforceZones(ctx context.Context) (code int, err error) {
	files := manifests.NewFiles(append(slices.Clone(c.with), c.paths...)...)
	rewind, err := c.bufferStdin()
	if err != nil {
		return exitFailed, err
	}

	fw, pods, err := c.loadZones()
	if err != nil {
		return exitFailed, err
	}

	enforcer, err := zones.Open(c.zonesConfig())
	if err != nil {
		return exitFailed, err
	}

	defer func() {
		if err = errors.Join(err, enforcer.Close()); err != nil {
			code = exitFailed
		}
	}()

	known := map[string]bool{}
	put := func(next *zones.Firewall, pods []clusterparts.Pod) error {
		if err := replacePods(enforcer, known, pods); err != nil {
			return err
		}
		if err := enforcer.Apply(ctx, next); err != nil {
			return err
		}

		fw = next
		s := enforcer.Stats()
		return c.printResult(fields{"rules": s.Rules, "zones": s.Zones, "hostWarnings": splitLines(s.HostWarnings)},
			fmt.Sprintf("%d rules between %d zones are %s", s.Rules, s.Zones, describeEffect(s.HostProblems)))
	}

	if err := put(fw, pods); err != nil {
		return exitFailed, err
	}

	c.reloadOnChange(ctx, files, func() error {
		rewind()
		next, pods, err := c.loadZones()
		if err != nil {
			return err
		}
		return put(next, pods)
	})

	n, err := enforcer.Counters(context.WithoutCancel(ctx))
	if err != nil {
		return exitFailed, err
	}

	return exitOK, c.printZoneCounters(fw, n)
}

func (c *invocation) zonesConfig() zones.Config {
	cfg := zones.Config{
		NetNS:   c.config.NetNS,
		Table:   c.config.Table,
		Logger:  c.config.Logger,
		Cut:     c.cut,
		OnClose: zones.Remove,
	}
	if c.config.OnClose == netpolicy.Keep {
		cfg.OnClose = zones.Keep
	}

	return cfg
}

// replacePods makes pods the enforcer's only pods. known has the keys of the enforcer's pods, and is kept up to date.
func replacePods(enforcer *zones.Enforcer, known map[string]bool, pods []clusterparts.Pod) error {
	wanted := map[string]bool{}
	for _, p := range pods {
		wanted[p.Key()] = true
		known[p.Key()] = true
		if err := enforcer.SetPod(p); err != nil {
			return fmt.Errorf("adding pod %s: %w", p.Key(), err)
		}
	}

	for key := range known {
		if wanted[key] {
			continue
		}

		delete(known, key)
		if err := enforcer.DeletePod(key); err != nil {
			return fmt.Errorf("removing pod %s: %w", key, err)
		}
	}

	return enforcer.Sync(0)
}

func (c *invocation) printZoneCounters(fw *zones.Firewall, n zones.Counters) error {
	lines := []string{
		fmt.Sprintf("packets refused: %d by no rule, %d spoofed, %d from or to no zone, %d beyond a limit, %d of flows that were cut",
			n.NoRule.Packets, n.Spoofed.Packets, n.Nowhere.Packets, n.Limited.Packets, n.Cut.Packets),
	}
	byRules := []fields{}
	for i, r := range fw.Rules() {
		if n.Rules[i].Packets > 0 {
			lines = append(lines, fmt.Sprintf("  %d %s", n.Rules[i].Packets, r))
			byRules = append(byRules, fields{"packets": n.Rules[i].Packets, "rule": r})
		}
	}

	refused := fields{
		"noRule":    n.NoRule.Packets,
		"spoofed":   n.Spoofed.Packets,
		"nowhere":   n.Nowhere.Packets,
		"limited":   n.Limited.Packets,
		"cut":       n.Cut.Packets,
		"untracked": n.Untracked.Packets,
	}

	return c.printResult(fields{"refused": refused, "byRules": byRules}, strings.Join(lines, "\n"))
}
