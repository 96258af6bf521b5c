package runner

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// ProbeTCP is a cluster.Config.Probe: each TCP port of the pod's main container accepts a connection, or was opened
// with [Running.Listen]. A pod without such ports passes.
func ProbeTCP(ctx context.Context, r Running) error {
	for i, port := range r.Ports {
		if !r.isProbed(port) {
			continue
		}

		err := r.checkPortOpen(ctx, i)
		if err != nil && r.addrOfPort(i).Port() != port.Port {
			return fmt.Errorf("%w; the pod must listen on $PORT, which is not %d on this node", err, port.Port)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// ProbeAnyTCP is [ProbeTCP] for images, whose manifests often list ports that are not in use: one open port is enough.
func ProbeAnyTCP(ctx context.Context, r Running) (first error) {
	for i, port := range r.Ports {
		if !r.isProbed(port) {
			continue
		}

		err := r.checkPortOpen(ctx, i)
		switch {
		case err == nil:
			return nil
		case first != nil:
		case r.addrOfPort(i).Port() != port.Port:
			first = fmt.Errorf("%w; in the mode SharedAddress it must listen on $PORT, and a fixed port such as %d needs the mode Namespaces",
				err, port.Port)
		default:
			first = fmt.Errorf("%w; if it uses none of its ports, create it again without them or with a "+
				"readiness probe", err)
		}
	}

	return first
}

// isProbed reports whether a port is a TCP port of the main container.
func (r *Running) isProbed(port clusterparts.PodPort) bool {
	has := func(c workload.Container) bool { return slices.Contains(c.Ports, port.Port) }
	return cmp.Or(port.Protocol, clusterparts.TCP) == clusterparts.TCP && !slices.ContainsFunc(r.Containers, has) &&
		!slices.ContainsFunc(r.Init, has)
}

// ProbeHTTP returns a cluster.Config.Probe: a GET of path on the pod's first TCP port has a status from 200 to 399,
// after any redirects on the same host. A pod without such a port passes.
func ProbeHTTP(path string) func(context.Context, Running) error {
	return func(ctx context.Context, r Running) error {
		if !r.Addr("").IsValid() {
			return nil
		}
		return r.checkHTTP(ctx, &workload.Probe{HTTP: path})
	}
}

// Check makes the TCP, gRPC or HTTP check of a probe once, as the node does. Only ctx limits the time. Check returns
// nil if the pod passes, and a *clusterparts.FieldError for a probe that has neither check.
func (r Running) Check(ctx context.Context, p workload.Probe) error {
	switch {
	case p.MissingPort && workload.FindPort(r.Ports, p.Port) < 0:
		return fmt.Errorf("the pod has no port named %q", p.Port)
	case p.TCP && p.GRPC != nil:
		return r.checkGRPC(ctx, r.probeAddr(&p), *p.GRPC)
	case p.TCP:
		return r.checkTCP(ctx, r.probeAddr(&p))
	case p.HTTP != "":
		return r.checkHTTP(ctx, &p)
	}
	return &clusterparts.FieldError{Object: "Probe", Reason: "must have TCP or HTTP"}
}

func (r Running) dialForProbe(ctx context.Context, addr netip.AddrPort) (net.Conn, error) {
	if agent, fromNode := r.Agent.(nodeAgent); fromNode {
		return agent.DialAsNode(ctx, addr)
	}
	return clusterparts.SystemNetwork{}.DialContext(ctx, "tcp", addr.String())
}

func (r Running) checkPortOpen(ctx context.Context, i int) error {
	check := func() error { return r.checkTCP(ctx, r.addrOfPort(i)) }
	if agent, fromNode := r.Agent.(nodeAgent); fromNode {
		return agent.UnlessListening(i, check)
	}
	return check()
}

func (r Running) checkTCP(ctx context.Context, addr netip.AddrPort) error {
	c, err := r.dialForProbe(ctx, addr)
	if err == nil {
		c.Close()
	}
	return err
}

// probeAddr leaves the pod's address only for the machine's loopback, and only if the pod can reach that itself.
func (r Running) probeAddr(p *workload.Probe) netip.AddrPort {
	addr := r.addrOfAnyPort(p.Port)
	if r.HostNetwork && addr.IsValid() && (p.Host == "127.0.0.1" || p.Host == "::1") {
		return netip.AddrPortFrom(netip.MustParseAddr(p.Host), addr.Port())
	}
	return addr
}

// addrOfAnyPort also takes the number of a port that the pod has not declared.
func (r Running) addrOfAnyPort(port string) netip.AddrPort {
	if addr := r.Addr(port); addr.IsValid() || len(r.Status.Addrs) == 0 {
		return addr
	}
	number, _ := strconv.ParseUint(port, 10, 16) // the pod has been validated
	return netip.AddrPortFrom(r.Status.Addrs[0], uint16(number))
}
