package proxy

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/conntrack"
)

// A connection from the port of one that went to a dead endpoint reaches a live one, and answered flows stay.
func TestKernelUnansweredFlowsGoWithTheirEndpoint(t *testing.T) {
	l := newLab(t, 2)
	p := l.open(Config{})
	dialFrom := func(port int, to string, limit time.Duration) error {
		return l.client.Do(func() error {
			c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{Port: port}, Timeout: limit}).Dial("tcp", to)
			if err != nil {
				return err
			}
			defer c.Close()
			c.SetDeadline(time.Now().Add(labTimeout))
			// Unread data would cause a reset, after which the kernel keeps the flow for only 10 s.
			_, err = io.ReadAll(c)
			return err
		})
	}

	first := []clusterparts.Endpoint{l.endpoints[0], l.endpoints6[0]}
	l.set(p, web(first...))
	for i, vip := range []string{vip4, vip6} {
		if err := dialFrom(40010+i, vip, labTimeout); err != nil {
			t.Fatal(err)
		}
	}

	l.pods[0].Ruleset() // skips without nft
	l.pods[0].Nft("table inet dead { chain c { type filter hook input priority 0; tcp flags syn drop; }; }")
	for i, vip := range []string{vip4, vip6} {
		if dialFrom(40000+i, vip, 200*time.Millisecond) == nil {
			t.Fatal("a dead endpoint answers")
		}
	}

	l.set(p, web(l.endpoints[1], l.endpoints6[1]))
	waitUntil(t, "the attempts are deleted", func() bool { return p.Stats().FlowsDeleted == 2 })

	answered, err := p.plane.(*nftablesPlane).owner.Conntrack.Flows(t.Context(), conntrack.Filter{
		Status:     conntrack.DNAT,
		StatusMask: conntrack.DNAT,
	})
	if err != nil || len(answered) != 1 || answered[0].Orig.Src.Port() != 40010 {
		t.Errorf("the flows that are left: %+v, %v", answered, err)
	}

	for i, vip := range []string{vip4, vip6} {
		if err := dialFrom(40000+i, vip, labTimeout); err != nil {
			t.Error(err)
		}
	}
}
