package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// flowEnd is one end of a flow: a pod, or an address.
type flowEnd struct {
	name  string
	addrs []netip.Addr
	ports []clusterparts.PodPort
}

// findEnd parses name as an address, or looks it up as a pod's key.
func findEnd(name string, pod func(key string) (clusterparts.Pod, bool)) (flowEnd, error) {
	if a, err := netip.ParseAddr(name); err == nil {
		return flowEnd{name: name, addrs: []netip.Addr{a.Unmap()}}, nil
	}

	p, ok := pod(name)
	switch {
	case !ok:
		return flowEnd{}, fmt.Errorf("%q is not a pod in the manifests (namespace/name) or an address", name)
	case len(p.Addrs) == 0:
		return flowEnd{}, fmt.Errorf("pod %s is on the network of its node, and its address is not known", name)
	}

	return flowEnd{p.Key(), p.Addrs, p.Ports}, nil
}

func (w *world) lookupEnd(name string) (flowEnd, error) {
	return findEnd(name, func(key string) (clusterparts.Pod, bool) {
		i := slices.IndexFunc(w.pods, func(p clusterparts.Pod) bool { return p.Key() == key })
		if i < 0 {
			return clusterparts.Pod{}, false
		}
		return w.pods[i], true
	})
}

// flowsBetween returns a flow for each pair of addresses of the same family.
func flowsBetween(from, to flowEnd, proto clusterparts.Protocol, port uint16) (all []netpolicy.Flow, err error) {
	for _, src := range from.addrs {
		for _, dst := range to.addrs {
			if src.Is4() == dst.Is4() {
				all = append(all, netpolicy.Flow{
					Src:   netip.AddrPortFrom(src, 0),
					Dst:   netip.AddrPortFrom(dst, port),
					Proto: proto,
				})
			}
		}
	}

	if len(all) == 0 {
		err = fmt.Errorf("%s and %s have no addresses of one family", from.name, to.name)
	}

	return all, err
}

// hasPorts reports whether a protocol has ports.
func hasPorts(p clusterparts.Protocol) bool {
	return p == clusterparts.TCP || p == clusterparts.UDP || p == clusterparts.SCTP
}

func protocolFromFlag(s string) clusterparts.Protocol {
	if s == "" {
		return clusterparts.TCP
	}
	return clusterparts.Protocol(strings.ToUpper(s))
}

// lookupPort finds a port by its number or its name.
func (e flowEnd) lookupPort(s string, proto clusterparts.Protocol) (uint16, error) {
	for _, q := range e.ports {
		if s != "" && q.Name == s && protocolFromFlag(string(q.Protocol)) == proto {
			return q.Port, nil
		}
	}

	n, err := strconv.ParseUint(s, 10, 16)
	if err != nil || n == 0 {
		return 0, fmt.Errorf("%q is not a port number (1 to 65535), and %s has no %s port of that name",
			s, e.name, proto)
	}

	return uint16(n), nil
}

// answer is the JSON output of check for one flow.
type answer struct {
	Source  netip.Addr      `json:"source,omitzero"` // set if there is an answer per pair of addresses
	Target  netip.Addr      `json:"target,omitzero"`
	Allow   bool            `json:"allow"`
	Egress  directionAnswer `json:"egress,omitzero"`
	Ingress directionAnswer `json:"ingress,omitzero"`
	Error   string          `json:"error,omitempty"` // why it could not be decided
}

// directionAnswer is the decision of one end's policies.
type directionAnswer struct {
	Why    string   `json:"why"`
	By     []string `json:"by,omitempty"`
	Passed string   `json:"passed,omitempty"` // the rule that left it to the next tier
	Limit  uint32   `json:"limit,omitempty"`  // connections per second
}

func answerOf(d netpolicy.Decision) answer {
	return answer{Allow: d.Allow, Egress: directionAnswerOf(d.Egress), Ingress: directionAnswerOf(d.Ingress)}
}

func directionAnswerOf(s netpolicy.Step) directionAnswer {
	x := directionAnswer{Why: s.Why.String(), Limit: s.Limit(), By: ruleNames(s.By())}
	if r, ok := s.Passed(); ok {
		x.Passed = r.String()
	}
	return x
}

func ruleNames(refs []netpolicy.RuleRef) (names []string) {
	for _, r := range refs {
		names = append(names, r.String())
	}
	return names
}

// runCheck decides the flow given by the flags, or the flows on standard input.
func runCheck(_ context.Context, c *invocation) (int, error) {
	if c.from == "" && c.to == "" {
		return answerLines(c)
	}
	w, err := c.loadWorld(c.paths...)
	if err != nil {
		return exitFailed, err
	}
	return c.checkSingleFlow(w)
}

// runExplain explains one flow, or lists the allowed flows of one end.
func runExplain(_ context.Context, c *invocation) (int, error) {
	w, err := c.loadWorld(c.paths...)
	switch {
	case err != nil:
		return exitFailed, err
	case c.from != "" && c.to != "":
		return c.checkSingleFlow(w)
	case c.from == "" && c.to == "":
		return exitUsage, errors.New("needs -from, -to or both")
	}

	x, err := w.lookupEnd(c.from + c.to)
	if err != nil {
		return exitUsage, fmt.Errorf("%w; a port goes with both -from and -to", err)
	}

	isPod := false // an address may be a pod's, and a host-network pod counts as an address
	for _, p := range w.pods {
		if !p.HostNetwork && slices.Contains(p.Addrs, x.addrs[0]) {
			x.name, isPod = p.Key(), true
		}
	}

	has := func(e netpolicy.Ends) bool {
		if isPod {
			return slices.Contains(e.Pods(), x.name)
		}
		return slices.ContainsFunc(e.Addresses(), func(r netpolicy.Range) bool {
			return r.First.Compare(x.addrs[0]) <= 0 && x.addrs[0].Compare(r.Last) <= 0
		})
	}

	code := exitFound
	allowed, _ := netpolicy.Diff(nil, w.policies)
	for _, f := range allowed {
		from, to := f.From.String(), f.To.String()
		on := strings.TrimPrefix(f.String(), from+" > "+to)

		result := fields{"from": f.From, "to": f.To, "ports": strings.TrimPrefix(on, ": ")}
		switch { // print only the requested end, not its whole group
		case c.from != "" && has(f.From):
			from, result["from"] = x.name, x.name
		case c.to != "" && has(f.To):
			to, result["to"] = x.name, x.name
		default:
			continue
		}

		if err := c.printResult(result, from+" > "+to+on); err != nil {
			return exitFailed, err
		}

		code = exitOK
	}

	if code == exitFound && !c.json {
		fmt.Fprintln(c.stdout, "nothing is allowed")
	}

	return code, nil
}

// checkSingleFlow decides the flow that the flags name.
func (c *invocation) checkSingleFlow(w *world) (int, error) {
	if c.from == "" || c.to == "" {
		return exitUsage, errors.New("needs both -from and -to, or neither for flows on standard input")
	}

	proto := protocolFromFlag(c.proto)
	from, err := w.lookupEnd(c.from)
	if err != nil {
		return exitUsage, fmt.Errorf("-from: %w", err)
	}

	host, name := c.to, ""
	if hasPorts(proto) {
		host, name, err = net.SplitHostPort(c.to)
		if err != nil {
			return exitUsage, fmt.Errorf(
				"-to: %w; a pod is namespace/name:port, an address 10.0.0.1:80 or [fd00::1]:80", err,
			)
		}
	}

	to, err := w.lookupEnd(host)
	port := uint16(0)
	if err == nil && hasPorts(proto) {
		port, err = to.lookupPort(name, proto)
	}
	if err != nil {
		return exitUsage, fmt.Errorf("-to: %w", err)
	}

	all, err := flowsBetween(from, to, proto, port)
	if err != nil {
		return exitFailed, err
	}

	code := exitOK
	for _, f := range all {
		d := w.policies.Allowed(f)
		if !d.Allow {
			code = exitFound
		}

		if !c.json {
			fmt.Fprint(c.stdout, w.policies.Explain(f))
			continue
		}

		a := answerOf(d)
		a.Source, a.Target = f.Src.Addr(), f.Dst.Addr()
		if err := json.NewEncoder(c.stdout).Encode(a); err != nil {
			return exitFailed, err
		}
	}

	return code, nil
}
