package sitetest

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"path"
	"path/filepath"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// Port is that of all pods and services.
const Port = 8080

// Pod is a process that makes connections for the test, also while no node runs.
type Pod struct {
	Key, Name string
	Addrs     []netip.Addr

	site *Site
}

// StartPod returns when the pod is ready and all nodes know that. Its label "app" is its name without final digits. Its
// first act is to send one datagram to each address of the greeted.
func (m *Machine) StartPod(key string, greeted ...*Pod) *Pod {
	s := m.site
	s.Helper()
	p := &Pod{Key: key, Name: path.Base(key), site: s}

	command := []string{s.program(), podArg, p.socket()}
	for _, other := range greeted {
		command = append(command, other.Targets()...)
	}

	_, err := s.Server.Pods.Put(s.Ctx, key, workload.Pod{
		Labels:       clusterparts.Labels{"app": strings.TrimRight(p.Name, "0123456789")},
		NodeSelector: clusterparts.Labels{clusterparts.LabelHostname: m.Node},
		Command:      command,
		Ports:        []clusterparts.PodPort{{Name: "echo", Port: Port}},
		StopDelay:    time.Millisecond,
		StayOnNode:   true,
	})

	s.Must(err)
	s.Eventually(func() error {
		row, err := s.Server.Pods.Get(s.Ctx, key)
		p.Addrs = row.Value.Status.Addrs
		if err == nil && !row.Value.Status.Ready {
			err = fmt.Errorf("%s is not ready: %+v", key, row.Value.Status)
		}
		return err
	})

	s.Stored(s.Server.Store.Revision(), nil)
	return p
}

func (p *Pod) socket() string { return filepath.Join(p.site.dir, p.Name) }

// Targets returns its addresses with Port.
func (p *Pod) Targets() (targets []string) {
	for _, addr := range p.Addrs {
		targets = append(targets, netip.AddrPortFrom(addr, Port).String())
	}
	return targets
}

// Expose stores and returns a service with the pod's key and a node port.
func (p *Pod) Expose() clusterparts.Service {
	s := p.site
	s.Helper()
	s.Stored(s.Server.Services.Put(s.Ctx, p.Key, clusterparts.Service{
		Type:         clusterparts.TypeNodePort,
		Selector:     clusterparts.Labels{"app": p.Name},
		FamilyPolicy: clusterparts.PreferDualStack,
		Ports:        []clusterparts.ServicePort{{Name: "echo", Port: Port, TargetPort: Port}},
	}))

	row, err := s.Server.Services.Get(s.Ctx, p.Key)
	s.Must(err)
	return row.Value
}

// AdmitOnly lets only one app of its namespace reach the pod.
func (p *Pod) AdmitOnly(app string) {
	s := p.site
	s.Helper()
	s.Stored(s.Server.Policies.Put(s.Ctx, p.Key, netpolicy.NetworkPolicy{
		PodSelector: s.SelectApp(p.Name), Types: []netpolicy.Direction{netpolicy.Ingress},
		Ingress: []netpolicy.Rule{{Peers: []netpolicy.Peer{{Pods: s.SelectApp(app)}}}},
	}))
}

// SelectApp selects by the label of StartPod.
func (s *Site) SelectApp(app string) *clusterparts.Selector {
	selector, err := clusterparts.ParseSelector("app=" + app)
	s.Must(err)
	return selector
}

// ask waits for the process to run.
func (p *Pod) ask(r request) (a answer) {
	p.site.Helper()
	p.site.Eventually(func() error {
		c, err := net.Dial("unix", p.socket())
		if err != nil {
			return err
		}
		defer c.Close()
		return errors.Join(json.NewEncoder(c).Encode(r), json.NewDecoder(c).Decode(&a))
	})

	return a
}

// MTU returns that of its link.
func (p *Pod) MTU() int { return p.ask(request{}).MTU }

// Greetings returns the sender's name for each datagram that it has got.
func (p *Pod) Greetings() []string { return p.ask(request{}).Greetings }

// Expect connects once, and exchanges many full packets. The answer must begin with the words of want: a pod's name,
// and the address that it sees.
func (p *Pod) Expect(to, want string) {
	p.site.Helper()
	p.site.Must(compareAnswer(p.Name, to, p.ask(request{to, time.Minute}).Text, want))
}

// Expect is that of a Pod, from the machine itself.
func (m *Machine) Expect(to, want string) {
	m.site.Helper()
	m.site.Must(compareAnswer(m.Node, to, request{to, time.Minute}.fetch(m.DialContext), want))
}

// Await is Expect, until it succeeds.
func (p *Pod) Await(to, want string) {
	p.site.Helper()
	patience := 200 * time.Millisecond
	p.site.Eventually(func() error {
		patience += patience / 8
		return compareAnswer(p.Name, to, p.ask(request{to, patience}).Text, want)
	})
}

func compareAnswer(from, to, got, want string) error {
	if !strings.HasPrefix(got+" ", want+" ") {
		return fmt.Errorf("%s gets %q from %s, want %q", from, got, to, want)
	}
	return nil
}

// Reaches waits until each of the others sees the pod under its own address, in each family.
func (p *Pod) Reaches(others ...*Pod) {
	p.site.Helper()
	for _, other := range others {
		for i, to := range other.Targets() {
			p.Await(to, fmt.Sprint(other.Name, " ", p.Addrs[i]))
		}
	}
}

// Misses expects that no connection to the other comes about.
func (p *Pod) Misses(other *Pod) {
	p.site.Helper()
	for _, to := range other.Targets() {
		if got := p.ask(request{to, 200 * time.Millisecond}).Text; !strings.HasPrefix(got, notConnected) {
			p.site.Errorf("%s gets %q from %s", p.Name, got, to)
		}
	}
}

// ExpectLogsAndExec uses both through Server.
func (p *Pod) ExpectLogsAndExec() {
	s := p.site
	s.Helper()
	s.Eventually(func() error {
		logs, err := s.Server.Logs(s.Ctx, p.Key, cluster.LogOptions{})
		s.Must(err)
		defer logs.Close()
		text, err := io.ReadAll(logs)
		s.Must(err)
		if !strings.Contains(string(text), "this is "+p.Name) {
			return fmt.Errorf("%s has logged %q", p.Name, text)
		}
		return nil
	})

	var out strings.Builder
	err := s.Server.Exec(s.Ctx, p.Key, cluster.ExecOptions{
		Command: []string{"sh", "-c", "cat; echo $POD_IP"},
		Stdin:   strings.NewReader("at "),
		Stdout:  &out,
	})
	if err != nil || out.String() != fmt.Sprintln("at", p.Addrs[0]) {
		s.Errorf("a command in %s prints %q: %v", p.Name, &out, err)
	}
}
