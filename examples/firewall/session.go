package main

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/examples/internal/manifests"
	"github.com/clusterparts/clusterparts/internal/pasted"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// inputLine is a JSON line for check: a flow to decide, or a change.
type inputLine struct {
	From, To string
	Proto    string
	Port     json.RawMessage // a number or a name
	Service  bool            // the client asked for a service's address
	Time     timestamp
	Apply    oneOrMany
	Delete   oneOrMany
	Resolved *dnsAnswer
}

// dnsAnswer gives the addresses of a domain name.
type dnsAnswer struct {
	Name  string
	Addrs []netip.Addr
	TTL   seconds
}

// seconds is a duration, written as a number of seconds.
type seconds time.Duration

func (s *seconds) UnmarshalJSON(data []byte) error {
	var n float64
	if err := json.Unmarshal(data, &n); err != nil {
		return err
	}
	if math.Abs(n) > 9e9 {
		return fmt.Errorf("%s seconds are more than 285 years: is it in a smaller unit?", data)
	}
	*s = seconds(n * 1e9)
	return nil
}

// timestamp is a number of seconds since an arbitrary epoch, or an RFC 3339 date.
type timestamp struct{ time.Time }

func (m *timestamp) UnmarshalJSON(data []byte) error {
	if data[0] == '"' || isNull(data) {
		return json.Unmarshal(data, &m.Time)
	}
	var s seconds
	err := json.Unmarshal(data, &s)
	m.Time = time.Unix(0, int64(s))
	return err
}

// oneOrMany is a JSON array or a single value.
type oneOrMany []json.RawMessage

func (l *oneOrMany) UnmarshalJSON(data []byte) error {
	if data[0] == '[' || isNull(data) {
		return json.Unmarshal(data, (*[]json.RawMessage)(l))
	}
	*l = oneOrMany{slices.Clone(data)}
	return nil
}

// isNull recognizes the null that some programs write for unset fields.
func isNull(data []byte) bool { return string(data) == "null" }

// session is the state that input lines query and change.
type session struct {
	c         *invocation
	tracker   *netpolicy.Tracker
	known     map[string]bool // objects, as "Pod shop/web-0"
	pods      map[string]clusterparts.Pod
	allocator placeholderAllocator
	now       time.Time // from the input lines; domain names expire by it
	exitCode  int       // follows from the worst answer so far
}

// answerLines prints one line for each flow on standard input. It flushes whenever the input pauses, so it can be used
// interactively.
func answerLines(c *invocation) (int, error) {
	if slices.Contains(c.paths, "-") {
		return exitUsage, errors.New(
			"standard input has the flows: name the manifests' files, or put them into lines, as {\"apply\":[…]}",
		)
	}

	if f, ok := c.stdin.(*os.File); ok && cli.IsTerminal(f) {
		fmt.Fprintln(c.stderr,
			`firewall: reading flows, such as {"from":"shop/web-0","to":"shop/db-0","port":5432}; -from and -to ask about one`)
	}

	s, err := newSession(c)
	if err != nil {
		return exitFailed, err
	}

	in := bufio.NewReader(c.stdin)
	out := bufio.NewWriter(c.stdout)
	for n := 1; ; n++ {
		line, readErr := in.ReadBytes('\n')
		if err := s.answerLine(line, out); err != nil {
			return exitFailed, errors.Join(fmt.Errorf("line %d: %w", n, err), out.Flush())
		}

		if in.Buffered() == 0 || readErr != nil {
			if err := out.Flush(); err != nil {
				return exitFailed, err
			}
		}

		if errors.Is(readErr, io.EOF) {
			return s.exitCode, nil
		}
		if readErr != nil {
			return exitFailed, fmt.Errorf("reading line %d: %w", n, readErr)
		}
	}
}

// newSession returns a session with the objects of the manifests, if the command line names any.
func newSession(c *invocation) (*session, error) {
	tracker, err := netpolicy.NewTracker(netpolicy.TrackerConfig{})
	if err != nil {
		return nil, err
	}

	s := &session{
		c:       c,
		tracker: tracker,
		known:   map[string]bool{},
		pods:    map[string]clusterparts.Pod{},
		now:     time.Unix(0, 0),
	}
	if len(c.paths) == 0 {
		return s, nil
	}

	o, err := c.readObjects(c.paths...)
	if err != nil {
		return nil, err
	}
	if err := s.applyObjects(o); err != nil {
		return nil, err
	}

	return s, nil
}

// answerLine executes a line, and prints the answer if the line is a flow.
func (s *session) answerLine(line []byte, out io.Writer) error {
	if len(bytes.TrimSpace(line)) == 0 {
		return nil
	}

	a, err := s.handleLine(line)
	if err != nil || a == nil {
		return err
	}

	switch {
	case a.Error != "":
		s.exitCode = exitFailed
	case !a.Allow && s.exitCode == exitOK:
		s.exitCode = exitFound
	}

	return json.NewEncoder(out).Encode(a)
}

// handleLine executes a line. An invalid line changes no object.
func (s *session) handleLine(data []byte) (*answer, error) {
	var l inputLine
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&l); err != nil {
		if _, cause := pasted.FindInJSON(data); cause != "" {
			return nil, errors.New(cause)
		}
		return nil, err
	}

	if dec.More() {
		return nil, errors.New("more than one JSON value")
	}

	if !l.Time.IsZero() {
		if l.Time.Before(s.now) {
			return nil, fmt.Errorf("time goes back, from %v to %v", s.now.UTC(), l.Time.UTC())
		}
		s.now = l.Time.Time
		s.tracker.Expire(s.now)
	}

	flow := l.From != "" || l.To != ""
	kinds := 0
	for _, is := range []bool{flow, l.Apply != nil, l.Delete != nil, l.Resolved != nil} {
		if is {
			kinds++
		}
	}

	switch {
	case kinds != 1:
		return nil, errors.New(`must be a flow, {"from":…,"to":…,"port":…}, or have one of apply, delete, resolved`)
	case flow:
		a, err := s.answerFlow(&l)
		if err != nil { // not fatal: nothing has changed, and the client expects an answer
			return &answer{Error: err.Error()}, nil
		}
		return a, nil
	case l.Apply != nil:
		o := s.c.newObjects()
		var errs []error
		for i, m := range l.Apply {
			for m, err := range manifests.Parse(fmt.Sprintf("apply[%d]", i), m) {
				if err == nil {
					err = o.addManifest(m)
				}
				errs = append(errs, err)
			}
		}

		if err := errors.Join(errs...); err != nil {
			return nil, err
		}

		s.c.warnLeftOut(o)
		return nil, s.applyObjects(o)
	case l.Delete != nil:
		return nil, s.deleteObjects(l.Delete)
	}

	r := l.Resolved
	return nil, s.tracker.Resolved(s.now, r.Name, r.Addrs, time.Duration(r.TTL))
}

func (s *session) answerFlow(l *inputLine) (*answer, error) {
	find := func(field, name string) (flowEnd, error) {
		x, err := findEnd(name, func(key string) (clusterparts.Pod, bool) { p, ok := s.pods[key]; return p, ok })
		if err != nil {
			err = fmt.Errorf("%s: %w", field, err)
		}
		return x, err
	}

	proto := protocolFromFlag(l.Proto)
	from, err := find("from", l.From)
	if err != nil {
		return nil, err
	}

	to, err := find("to", l.To)
	if err != nil {
		return nil, err
	}

	port := uint16(0)
	if hasPorts(proto) {
		port, err = to.lookupPort(strings.Trim(string(l.Port), `"`), proto)
		if err != nil {
			return nil, fmt.Errorf("port: %w", err)
		}
	}

	all, err := flowsBetween(from, to, proto, port)
	if err != nil {
		return nil, err
	}

	var first answer
	for i, f := range all {
		f.Service = l.Service
		a := answerOf(s.tracker.Policies().Allowed(f))
		if !a.Allow {
			return &a, nil // a denial in either address family counts
		}
		if i == 0 {
			first = a
		}
	}

	return &first, nil
}

// applyObjects adds or updates objects.
func (s *session) applyObjects(o *objects) error {
	o.addPlannedPods()
	for i := range o.Pods {
		p := &o.Pods[i]
		if len(p.Addrs) == 0 {
			p.Addrs = s.pods[p.Key()].Addrs // keep its placeholder address
		}
		if err := s.allocator.assignAddress(p); err != nil {
			return err
		}
	}

	var errs []error
	for _, n := range o.Namespaces {
		s.known["Namespace "+n.Key()] = true
		errs = append(errs, s.tracker.SetNamespace(n))
	}

	for _, n := range o.Nodes {
		s.known["Node "+n.Key()] = true
		errs = append(errs, s.tracker.SetNode(n))
	}

	for _, p := range o.Pods {
		s.known["Pod "+p.Key()] = true
		s.pods[p.Key()] = p
		errs = append(errs, s.tracker.SetPod(p))
	}

	for _, p := range o.Policies {
		s.known["NetworkPolicy "+p.Key()] = true
		errs = append(errs, s.tracker.SetPolicy(p))
	}

	for _, p := range o.ClusterPolicies {
		s.known["ClusterNetworkPolicy "+p.Key()] = true
		errs = append(errs, s.tracker.SetClusterPolicy(p))
	}

	s.c.warnMissingNamespaces(s.known, o.Pods)
	return errors.Join(errs...)
}

// deleteObjects deletes objects, named as "Pod shop/web-0" or by their manifests.
func (s *session) deleteObjects(list oneOrMany) error {
	var names []string
	for i, data := range list {
		var name string
		if json.Unmarshal(data, &name) != nil {
			var m struct {
				Kind     string
				Metadata struct{ Namespace, Name string }
			}
			if err := json.Unmarshal(data, &m); err != nil {
				return fmt.Errorf("delete[%d]: %w", i, err)
			}

			if slices.Contains(workloadKinds, m.Kind) {
				m.Kind = "Pod"
			}

			name = m.Kind + " " + m.Metadata.Name
			if m.Kind == "Pod" || m.Kind == "NetworkPolicy" {
				name = m.Kind + " " + cmp.Or(m.Metadata.Namespace, "default") + "/" + m.Metadata.Name
			}
		}

		if !s.known[name] {
			return fmt.Errorf(
				"delete[%d]: there is no %q; an object is named by its manifest, or as \"Pod shop/web-0\"", i, name,
			)
		}

		names = append(names, name)
	}

	for _, name := range names {
		delete(s.known, name)
		kind, key, _ := strings.Cut(name, " ")
		if kind == "Pod" {
			delete(s.pods, key)
		}

		if err := map[string]func(string) error{
			"Namespace": s.tracker.DeleteNamespace, "Node": s.tracker.DeleteNode, "Pod": s.tracker.DeletePod,
			"NetworkPolicy": s.tracker.DeletePolicy, "ClusterNetworkPolicy": s.tracker.DeleteClusterPolicy,
		}[kind](key); err != nil {
			return err
		}
	}

	return nil
}
