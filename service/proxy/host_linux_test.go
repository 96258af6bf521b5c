package proxy

import (
	"strings"
	"testing"
)

func TestKernelHostWarnings(t *testing.T) {
	l := newLab(t, 0)
	l.node.SetSysctl("net.ipv4.ip_forward", "0")
	l.node.SetSysctl("net.ipv6.conf.all.forwarding", "0")
	p := l.open(Config{})
	if s := p.Stats(); s.HostProblems != 1 || !strings.Contains(s.HostWarnings, "net.ipv4.ip_forward") {
		t.Errorf("after Open: %d, %q", s.HostProblems, s.HostWarnings)
	}
	l.node.SetSysctl("net.ipv4.ip_forward", "1")
	l.set(p, web())
	if s := p.Stats(); s.HostProblems != 1 || !strings.Contains(s.HostWarnings, "net.ipv6.conf.all.forwarding") {
		t.Errorf("with an IPv6 service: %d, %q", s.HostProblems, s.HostWarnings)
	}
}
