package state

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ExposeOptions configures [Tables.Expose].
type ExposeOptions struct {
	// Host is a host name in lower case, such as "box-1.example.com", without a wildcard. Required.
	Host string
	// Port is the name or number of a TCP port on which the pod serves HTTP. The pod need not have declared the number,
	// except in the network mode SharedAddress. Default: the pod's first TCP port.
	Port string
	// Localhost lets the gateways, and nobody else, also reach a server that has Port only on the pod's 127.0.0.1 or
	// ::1. The program of the pod's node relays up to 1,024 such connections, which end with that program. Localhost
	// needs the network mode Namespaces, a pod without HostNetwork and RuntimeClass, gateways that policies take for
	// pods, and the kernel's nft_socket and nft_tproxy on the pod's node. Default: the server must listen on the pod's
	// address.
	Localhost bool

	// Secret, ACME and Annotations are as in workload.Route.
	Secret      string
	ACME        bool
	Annotations map[string]string
}

// Expose gives a port of one pod a host name at the gateways of package cluster/ingress. Expose waits until the pod is
// ready, and then writes a service, a route and a cluster policy in one transaction. The pod owns all three. Expose
// returns the route's status when all gateways serve the route; it does not check that the pod listens on the port.
//
// The policy admits the gateways to that port whatever NetworkPolicies and the Baseline tier say, and isolates nothing.
// It is in the Admin tier with priority 1000, so a Deny or Pass of that tier with a lower number overrules it.
//
// A pod may have any number of hosts. A second call for the same pod and host replaces the options of the first. Expose
// reads all routes of the cluster, to find out whether the host is free.
//
// Errors: a *clusterparts.FieldError for an invalid option; errors.ErrUnsupported if Localhost lacks what it needs;
// ErrHostTaken; the errors of workload.Pods.Wait and of [Tables.WaitServing]. After an error of WaitServing the rows
// stay: call Expose again, or [Tables.Unexpose].
func (t *Tables) Expose(ctx context.Context, pod string, opts ExposeOptions) (workload.RouteStatus, error) {
	e, err := t.prepareExposure(ctx, pod, opts)
	if err != nil {
		return workload.RouteStatus{}, err
	}

	for {
		if _, err := t.store.Update(ctx, func(tx *raftstore.Tx) error { return e.putTx(ctx, tx) }); err != nil {
			return workload.RouteStatus{}, fmt.Errorf("cluster: exposing pod %s as %s: %w", pod, opts.Host, err)
		}

		status, err := t.WaitServing(ctx, "Route", e.route.Key())
		if err != nil || e.gateway != nil {
			return status, err
		}

		// The first gateway may have started only now.
		e.gateway, err = t.findGatewayPod(ctx)
		if err == nil && e.gateway == nil && e.localhost {
			return workload.RouteStatus{}, e.withdrawLocalhost(ctx)
		}
		if err != nil || e.gateway == nil {
			return status, err
		}
	}
}

// Unexpose deletes what [Tables.Expose] has written for a pod and a host. It does nothing if the pod does not have that
// host, and does not wait for the gateways. Errors: the errors of the store.
func (t *Tables) Unexpose(ctx context.Context, pod, host string) (raftstore.Revision, error) {
	if t.kinds == nil {
		return 0, schema.ErrNoStore
	}
	return t.store.Update(ctx, func(tx *raftstore.Tx) error { return t.unexposeTx(tx, pod, host) })
}

func (t *Tables) unexposeTx(tx *raftstore.Tx, pod, host string) error {
	namespace, _, _ := strings.Cut(pod, "/")
	name := exposureName(host)
	key, owner := namespace+"/"+name, schema.Pods+pod

	// An error of the store also fails the transaction.
	var errs []error
	if row, _ := t.Routes.GetTx(tx, key); row.Value.Owner == owner {
		errs = append(errs, t.Routes.DeleteTx(tx, key))
	}
	if row, _ := t.Services.GetTx(tx, key); row.Value.Owner == owner {
		errs = append(errs, t.Services.DeleteTx(tx, key))
	}
	if row, _ := t.ClusterPolicies.GetTx(tx, name); row.Value.Owner == owner {
		errs = append(errs, t.ClusterPolicies.DeleteTx(tx, name))
	}

	return errors.Join(errs...)
}

// exposureName returns the name of a host's service, route and policy. The result for a host must never change.
func exposureName(host string) string { return "exposed-" + hashText(host) }

func hashText(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:12])
}

// labelGateways changes a route when its policy comes to admit other gateways, so that WaitServing covers the policy.
const labelGateways = "clusterparts.github.io/gateways"

// exposure is one call of Expose.
type exposure struct {
	tables    *Tables
	pod       string
	port      uint16
	localhost bool
	route     workload.Route
	gateway   *GatewayPod // nil if policies know no gateways
}

// prepareExposure checks the options, and waits for the pod.
func (t *Tables) prepareExposure(ctx context.Context, pod string, opts ExposeOptions) (*exposure, error) {
	if t.kinds == nil {
		return nil, schema.ErrNoStore
	}

	stored, err := t.store.Get(ctx, schema.Pods+pod)
	if err != nil {
		return nil, fmt.Errorf("cluster: exposing pod %s: %w", pod, err)
	}

	p, err := workload.NewPodDecoder()(stored.Value)
	if err != nil {
		return nil, fmt.Errorf("cluster: decoding pod %s: %w", pod, err)
	}

	port, err := opts.check(p)
	if err != nil {
		return nil, err
	}

	name := exposureName(opts.Host)
	e := &exposure{tables: t, pod: pod, port: port, localhost: opts.Localhost, route: workload.Route{
		Namespace: p.Namespace, Name: name, Owner: stored.Key, OwnerCreated: stored.Create,
		Hosts: []string{opts.Host}, Service: name, Port: strconv.Itoa(int(port)),
		Secret: opts.Secret, ACME: opts.ACME, Annotations: opts.Annotations,
	}}
	if err := e.route.Validate(); err != nil {
		return nil, err
	}

	ready, err := t.Pods.Wait(ctx, pod)
	if err != nil {
		return nil, err
	}
	if opts.Localhost {
		if err := t.checkNodeForLocalhost(ctx, ready.Status.Node); err != nil {
			return nil, fmt.Errorf("cluster: exposing pod %s: %w", pod, err)
		}
	}

	e.gateway, err = t.findGatewayPod(ctx)
	return e, err
}

// check returns the number of the pod's port.
func (o ExposeOptions) check(p *workload.Pod) (uint16, error) {
	errs := validation.FieldErrors{Object: "ExposeOptions"}
	errs.Check("Host", manifest.DNSSubdomain(o.Host))
	if _, err := netip.ParseAddr(o.Host); err == nil {
		errs.Add("Host", "must be a name, not an IP address")
	}

	if number, err := strconv.ParseUint(o.Port, 10, 16); err == nil && number > 0 {
		return uint16(number), errs.Err()
	}
	if i := workload.FindPort(p.Ports, o.Port); i >= 0 && isTCP(p.Ports[i]) {
		return p.Ports[i].Port, errs.Err()
	}

	errs.Addf("Port", "is %.40q; must be a number from 1 to 65535, or name a TCP port of pod %s", o.Port, p.Key())
	return 0, errs.Err()
}

func isTCP(port clusterparts.PodPort) bool {
	return port.Protocol == "" || port.Protocol == clusterparts.TCP
}

// findGatewayPod returns nil if no node has a gateway that policies take for a pod. All running gateways have the same
// namespace and labels.
func (t *Tables) findGatewayPod(ctx context.Context) (found *GatewayPod, _ error) {
	for kv, err := range t.store.Range(ctx, raftstore.Range{Prefix: schema.Nodes}) {
		if err != nil {
			return nil, fmt.Errorf("cluster: looking for the gateways: %w", err)
		}

		var node NodeInfo
		if !decodeIfMentions(kv.Value, "gateway", &node) || node.Status.Gateway == nil {
			continue
		}

		found = node.Status.Gateway
		if node.Status.State == Up {
			break
		}
	}

	return found, nil
}

func (e *exposure) putTx(ctx context.Context, tx *raftstore.Tx) error {
	t, route := e.tables, e.route
	if err := e.checkPodTx(tx); err != nil {
		return err
	}
	if err := e.claimHostTx(ctx, tx); err != nil {
		return err
	}

	selector, err := t.Pods.IdentifyTx(tx, e.pod)
	if err != nil {
		return err
	}

	// A headless service takes no virtual IP, and no port of any machine.
	err = t.Services.PutTx(tx, route.Key(), clusterparts.Service{
		Owner: route.Owner, OwnerCreated: route.OwnerCreated, Selector: selector, Headless: true,
		Ports: []clusterparts.ServicePort{{Name: "http", Port: e.port}},
	})
	if err != nil {
		return err
	}

	if e.gateway != nil {
		route.Labels = clusterparts.Labels{labelGateways: hashText(fmt.Sprint(*e.gateway))}
		if e.localhost { // for the same reason as labelGateways
			route.Labels[schema.AnnotationLocalhost] = "true"
		}

		if err := e.admitGatewaysTx(tx); err != nil {
			return err
		}
	}

	return t.Routes.PutTx(tx, route.Key(), route)
}

func (e *exposure) checkPodTx(tx *raftstore.Tx) error {
	if kv, _ := tx.Get(e.route.Owner); kv.Create != e.route.OwnerCreated { // a later pod may have the key
		return raftstore.ErrNotFound
	}

	row, err := e.tables.Pods.GetTx(tx, e.pod)
	if err != nil {
		return err
	}
	if row.Value.Status.Stop == workload.Delete {
		return &workload.PodEndedError{Key: e.pod, Status: row.Value.Status}
	}

	if e.localhost {
		return e.checkLocalhostTx(tx, &row.Value)
	}

	isExposed := func(port clusterparts.PodPort) bool { return port.Port == e.port && isTCP(port) }
	if slices.ContainsFunc(row.Value.Ports, isExposed) {
		return nil
	}

	network, err := tableFactory{}.findNetwork(tx)
	if err == nil && network.Mode == SharedAddress {
		err = &clusterparts.FieldError{
			Object: "ExposeOptions",
			Path:   "Port",
			Reason: "must be among the pod's ports, since pods have their node's address",
		}
	}

	return err
}

// admitGatewaysTx writes a cluster policy, since a NetworkPolicy would isolate the pod from all others.
func (e *exposure) admitGatewaysTx(tx *raftstore.Tx) error {
	gateways, err := selectPods(e.gateway.Namespace, e.gateway.Labels)
	if err != nil {
		return err
	}

	var annotations clusterparts.Labels
	if e.localhost {
		annotations = clusterparts.Labels{schema.AnnotationLocalhost: e.route.Port}
	}

	const lastPriority = 1000
	return e.tables.ClusterPolicies.PutTx(tx, e.route.Name, netpolicy.ClusterPolicy{
		Owner: e.route.Owner, Tier: netpolicy.Admin, Priority: lastPriority, Annotations: annotations,
		Ingress: []netpolicy.ClusterRule{{
			Name:   "gateways",
			Action: netpolicy.Accept,
			Peers:  []netpolicy.ClusterPeer{gateways},
			Ports:  []netpolicy.Port{{Port: e.port}},
		}},
	})
}
