package proxy_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// This example forwards a loopback VIP to a service's endpoint. It needs no privileges.
func Example() {
	endpoint, _ := net.Listen("tcp", "127.0.0.1:0")
	defer endpoint.Close()

	go func() {
		for c, err := endpoint.Accept(); err == nil; c, err = endpoint.Accept() {
			fmt.Fprint(c, "hello")
			c.Close()
		}
	}()

	to := netip.MustParseAddrPort(endpoint.Addr().String())
	free, _ := net.Listen("tcp", "127.0.0.1:0")
	vip := netip.MustParseAddrPort(free.Addr().String())
	free.Close()

	p, err := proxy.Open(proxy.Config{Mode: proxy.Userspace})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer p.Close()

	err = p.Apply(context.Background(), []clusterparts.Service{{
		Namespace: "default", Name: "web",
		VIPs:  []netip.Addr{vip.Addr()},
		Ports: []clusterparts.ServicePort{{Name: "http", Port: vip.Port(), TargetPort: to.Port()}},
		Slices: []*clusterparts.EndpointSlice{{ // a service.Tracker makes these
			Namespace: "default", Name: "web-1", Service: "web",
			Ports:     []clusterparts.EndpointPort{{Name: "http", Port: to.Port()}},
			Endpoints: []clusterparts.Endpoint{{Addr: to.Addr(), Ready: true, Serving: true}},
		}},
	}})

	if err != nil {
		fmt.Println(err)
		return
	}

	c, err := net.Dial("tcp", vip.String())
	if err != nil {
		fmt.Println(err)
		return
	}
	defer c.Close()
	answer, _ := io.ReadAll(c)
	fmt.Printf("%s, by %v\n", answer, p.Mode())
	// Output: hello, by userspace
}

// A node agent uses Follow to keep the kernel's rules in sync with services and their endpoints.
func ExampleProxy_Follow() {
	agent := func(ctx context.Context, services clusterparts.Watch[clusterparts.Service]) error {
		p, err := proxy.Open(proxy.Config{
			Node: "node-1", Zone: "zone-a",
			OnClose: proxy.Keep, // traffic keeps flowing while the agent restarts
		})
		if err != nil {
			return err
		}
		defer p.Close()
		return p.Follow(ctx, services)
	}

	_ = agent
	// Output:
}
