package nfs

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/nfsoptions"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore"
)

const defaultPort = "2049"

// source is what the kernel is to mount.
type source struct {
	server string // as the volume names it
	answer
	path    string
	options nfsoptions.Options
	netNS   string // that is the machine's network; "" for the process's
}

// answer is what has been learnt of a server.
type answer struct {
	addr netip.Addr
	// lacksVersion3 spares an attempt with that version, which would begin at a portmapper that may not answer.
	lacksVersion3 bool
}

// findServer asks the server's addresses until one answers.
func (a *addon) findServer(ctx context.Context, server string, options nfsoptions.Options) (answer, error) {
	addrs, err := a.resolve(ctx, server)
	if err != nil {
		return answer{}, err
	}

	var first error
	for _, addr := range addrs[:min(len(addrs), 4)] {
		lacksVersion3, err := checkAnswers(ctx, a.cfg.Network, addr, options)
		if err == nil {
			return answer{addr, lacksVersion3}, nil
		}
		first = cmp.Or(first, err)
	}

	return answer{}, first
}

// resolve returns at least one address. Only a name with the label "svc" is a service's, so that nobody can take the
// place of a machine by creating a service.
func (a *addon) resolve(ctx context.Context, server string) ([]netip.Addr, error) {
	if addr, err := netip.ParseAddr(strings.Trim(server, "[]")); err == nil {
		return []netip.Addr{addr.Unmap()}, nil
	}

	ctx, cancel := context.WithTimeout(ctx, 2*answerPatience)
	defer cancel()

	if s, isService := parseServiceName(server, a.domain()); isService {
		return a.resolveService(ctx, s)
	}

	return a.resolveMachine(ctx, server)
}

// resolveMachine asks the machine's resolver, and then the cluster, which knows its nodes by name.
func (a *addon) resolveMachine(ctx context.Context, name string) ([]netip.Addr, error) {
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	if err == nil {
		for i := range addrs {
			addrs[i] = addrs[i].Unmap()
		}
		return addrs, nil
	}

	if store := a.node.Store; store != nil && !store.Stats().Synced { // the read would wait without limit
		return nil, err
	}

	node, _ := a.node.Share.Nodes.Get(context.WithoutCancel(ctx), name, raftstore.Local()) // most names are no node's
	if addr := node.Value.Status.Addr.Addr(); addr.IsValid() {
		return []netip.Addr{addr}, nil
	}

	return nil, err
}

func (a *addon) domain() string {
	if a.node.Zone == nil {
		return "cluster.local"
	}
	return strings.TrimSuffix(a.node.Zone.Origins()[0], ".")
}

// serviceName is a service, or with host one of its pods.
type serviceName struct{ key, host string }

func parseServiceName(name, domain string) (s serviceName, isService bool) {
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	name, isService = strings.CutSuffix(strings.TrimSuffix(name, "."+domain), ".svc")
	switch labels := strings.Split(name, "."); len(labels) {
	case 2:
		return serviceName{key: labels[1] + "/" + labels[0]}, isService
	case 3:
		return serviceName{key: labels[2] + "/" + labels[1], host: labels[0]}, isService
	}
	return serviceName{}, false
}

// resolveService prefers the virtual IP, since a mount keeps its address and the server's pod may be replaced.
func (a *addon) resolveService(ctx context.Context, name serviceName) ([]netip.Addr, error) {
	s, err := a.readService(ctx, name.key)
	switch {
	case err != nil:
		return nil, err
	case s.ExternalName != "":
		return a.resolveMachine(ctx, s.ExternalName)
	case name.host == "" && len(s.VIPs) > 0:
		return s.VIPs, nil
	}

	var addrs []netip.Addr
	for _, slice := range s.Slices {
		for _, e := range slice.Endpoints {
			if name.host == "" && e.Ready || name.host != "" && e.Hostname == name.host && (e.Ready || e.Suspected) {
				addrs = append(addrs, e.Addr)
			}
		}
	}

	if len(addrs) == 0 {
		return nil, fmt.Errorf("the service %s has no ready endpoint for that name", name.key)
	}

	return addrs, nil
}

func (a *addon) readService(ctx context.Context, key string) (clusterparts.Service, error) {
	if a.node.Endpoints == nil {
		return clusterparts.Service{}, errors.New("this node knows no services")
	}

	if err := a.node.Internals().FetchNamespace(ctx, path.Dir(key)); err != nil {
		return clusterparts.Service{}, fmt.Errorf("fetching the service %s for this worker: %w", key, err)
	}

	for ev, err := range a.node.Endpoints.Watch(ctx) {
		if err != nil || ev.Op == clusterparts.Put && ev.Key == key {
			return ev.Value, err
		}
		if ev.Op == clusterparts.Synced {
			break
		}
	}

	return clusterparts.Service{}, cmp.Or(ctx.Err(), fmt.Errorf("the service %s does not exist", key))
}

// checkAnswers asks a server before the kernel does, whose call could not be interrupted.
func checkAnswers(
	ctx context.Context, network clusterparts.Network, addr netip.Addr, o nfsoptions.Options,
) (lacksVersion3 bool, _ error) {
	protocol, _ := o.Find("proto")
	if _, isUDP := o.Find("udp"); isUDP || protocol != "" && !strings.HasPrefix(protocol, "tcp") {
		return false, nil
	}

	port, _ := o.Find("port")
	hasPort := !slices.Contains([]string{"", "0"}, port)
	if !hasPort {
		port = defaultPort
	}

	at := net.JoinHostPort(addr.String(), port)
	isAccepted, err := callNull(ctx, network, at)
	switch {
	case err == nil && !isAccepted && o.Version == "3":
		return true, fmt.Errorf("%s does not speak version 3", at)
	case err == nil:
		return !isAccepted, nil
	case platform.IsConnRefused(err) && o.Version == "3" && !hasPort: // its portmapper may name another port
		return false, nil
	case ctx.Err() != nil:
		return false, ctx.Err()
	case errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded):
		return false, fmt.Errorf("%s has not answered within %v", at, answerPatience)
	}

	if failure, ok := errors.AsType[*net.OpError](err); ok { // its text has the local port, which changes each time
		err = failure.Err
	}

	return false, fmt.Errorf("%s does not answer: %w", at, err)
}

// nullReply is the beginning of the reply to an RPC (RFC 5531), whose verifier is empty.
type nullReply struct {
	Fragment, ID, Kind, Denial uint32
	Verifier                   [2]uint32
	Failure                    uint32
}

// callNull calls the procedure of NFS version 3 that does nothing. A server of other versions replies too, but does not
// accept the call.
func callNull(ctx context.Context, network clusterparts.Network, address string) (isAccepted bool, _ error) {
	const (
		lastFragment = 1 << 31
		id           = 1
		call, reply  = 0, 1
		rpcVersion   = 2
		program      = 100003
		version      = 3
	)

	ctx, cancel := context.WithTimeout(ctx, answerPatience)
	defer cancel()

	c, err := network.DialContext(ctx, "tcp", address)
	if err != nil {
		return false, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()

	// The zeros are the procedure, and empty credentials with an empty verifier.
	request := []uint32{lastFragment | 40, id, call, rpcVersion, program, version, 0, 0, 0, 0, 0}
	err = binary.Write(c, binary.BigEndian, request)

	// A denial is shorter than the struct.
	var got nullReply
	data := make([]byte, binary.Size(got))
	if err == nil {
		_, err = io.ReadAtLeast(c, data, 16)
	}
	_, _ = binary.Decode(data, binary.BigEndian, &got) // data has the struct's size

	switch {
	case err != nil && ctx.Err() != nil:
		return false, ctx.Err()
	case errors.Is(err, io.EOF):
		return false, errors.New("it has closed the connection")
	case err != nil:
		return false, err
	case got.ID != id || got.Kind != reply:
		return false, errors.New("it is no NFS server")
	}

	// A server that denies a call without credentials may well speak the version.
	return got.Denial != 0 || got.Failure == 0, nil
}
