package podnet

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// relayLoopbackPorts serves the host ports that name a loopback address, which the kernel's rules leave out. The proxy
// logs a port that is taken, and keeps trying it. The caller holds kernelMu.
func (p *podNamespaces) relayLoopbackPorts(all []hostPort) (err error) {
	ports := slices.DeleteFunc(slices.Clone(all), func(h hostPort) bool {
		return !h.at.IsLoopback() || h.proto == nft.ProtoSCTP
	})

	if slices.Equal(ports, p.relayed) {
		return nil
	}

	if p.relay == nil {
		p.relay, err = proxy.Open(proxy.Config{Mode: proxy.Userspace, Network: p.network.Network, Logger: p.log})
		if err != nil {
			return err
		}
	}

	var services []clusterparts.Service
	for _, h := range ports {
		protocol := clusterparts.TCP
		if h.proto == nft.ProtoUDP {
			protocol = clusterparts.UDP
		}

		name := fmt.Sprintf("at-%x-%d-%d", h.at.AsSlice(), h.proto, h.port)
		services = append(services, clusterparts.Service{
			Namespace: "host-ports", Name: name, VIPs: []netip.Addr{h.at},
			Ports: []clusterparts.ServicePort{{Port: h.port, Protocol: protocol, TargetPort: h.to}},
			Slices: []*clusterparts.EndpointSlice{{
				Namespace: "host-ports", Name: name, Service: name, IPv6: h.pod.Is6(),
				Ports:     []clusterparts.EndpointPort{{Port: h.to, Protocol: protocol}},
				Endpoints: []clusterparts.Endpoint{{Addr: h.pod, Ready: true, Serving: true}},
			}},
		})
	}

	if err := p.relay.Apply(context.Background(), services); err != nil {
		return err
	}

	p.relayed = ports
	return nil
}
