package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
	v1 "k8s.io/api/core/v1"
	discovery "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/tools/events"
	config "k8s.io/kubernetes/pkg/proxy/apis/config"
	"k8s.io/kubernetes/pkg/proxy/metrics"
	"k8s.io/kubernetes/pkg/proxy/nftables"
	proxyutil "k8s.io/kubernetes/pkg/proxy/util"
)

// proxy is kube-proxy in nftables mode, with its defaults, in the network namespace of this process, where it leaves
// its table. Its argument is SERVICES. A sync is timed alone: it runs on this goroutine, without the waits between
// syncs that kube-proxy has, and without an API server.
func proxy(ctx context.Context, args []string) (f contender.Figures, err error) {
	if len(args) != 1 {
		return f, errors.New("want SERVICES")
	}

	n, err := strconv.Atoi(args[0])
	if err != nil {
		return f, err
	}

	metrics.RegisterMetrics("nftables")
	bit := int32(14)
	cfg := &config.KubeProxyConfiguration{Mode: "nftables", SyncPeriod: metav1.Duration{Duration: 30 * time.Second},
		MinSyncPeriod: metav1.Duration{Duration: time.Second}}
	cfg.NFTables.MasqueradeBit = &bit

	p, err := nftables.NewProxier(ctx, cfg, v1.IPv4Protocol, proxyutil.NewNoOpLocalDetector(),
		"node-1", net.ParseIP("127.0.0.1"),
		events.NewFakeRecorder(10), nil, false)
	if err != nil {
		return f, err
	}

	now := make([]*discovery.EndpointSlice, n)
	for i := range n {
		p.OnServiceAdd(service(i))
		now[i] = slice(i, 0)
		p.OnEndpointSliceAdd(now[i])
	}

	p.OnEndpointSlicesSynced()
	f.DataPlane.FullMS = timed(p.OnServiceSynced)
	change := func(i, generation int) {
		old := now[i]
		now[i] = slice(i, generation)
		p.OnEndpointSliceUpdate(old, now[i])
	}

	const changes = 15
	var took []float64
	for i := range changes {
		change(i*(n/changes), 1)
		took = append(took, timed(p.OnEndpointSlicesSynced))
	}

	slices.Sort(took)
	f.DataPlane.ChangeMS = took[len(took)/2]

	took = nil
	for generation := range contender.ManyChanges {
		for i := range min(1000, n-1) {
			change(i, 2+generation)
		}
		took = append(took, timed(p.OnEndpointSlicesSynced))
	}

	slices.Sort(took)
	f.DataPlane.ChangesMS = took[len(took)/2]
	return f, nil
}

func timed(f func()) (ms float64) {
	from := time.Now()
	f()
	return float64(time.Since(from).Microseconds()) / 1000
}

func service(i int) *v1.Service {
	vip := contender.ServiceVIP(i).String()
	return &v1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: fmt.Sprint("s", i)},
		Spec: v1.ServiceSpec{
			Type:       v1.ServiceTypeClusterIP,
			ClusterIP:  vip,
			ClusterIPs: []string{vip},
			IPFamilies: []v1.IPFamily{v1.IPv4Protocol},
			Ports: []v1.ServicePort{
				{
					Protocol:   v1.ProtocolTCP,
					Port:       contender.ServicePort,
					TargetPort: intstr.FromInt32(contender.ServiceTarget),
				},
			},
		}}
}

// slice returns a service's endpoints. The address of the second one depends on generation.
func slice(i, generation int) *discovery.EndpointSlice {
	name, port, proto, yes, node := "", int32(contender.ServiceTarget), v1.ProtocolTCP, true, "node-2"
	meta := metav1.ObjectMeta{
		Namespace: "default",
		Name:      fmt.Sprint("s", i),
		Labels:    map[string]string{discovery.LabelServiceName: fmt.Sprint("s", i)},
	}

	s := &discovery.EndpointSlice{ObjectMeta: meta, AddressType: discovery.AddressTypeIPv4,
		Ports: []discovery.EndpointPort{{Name: &name, Port: &port, Protocol: &proto}}}
	at := contender.ServiceEndpoint
	for _, a := range []netip.Addr{at(i, 0, 0), at(i, 1, generation), at(i, 2, 0)} {
		s.Endpoints = append(s.Endpoints, discovery.Endpoint{Addresses: []string{a.String()}, NodeName: &node,
			Conditions: discovery.EndpointConditions{Ready: &yes, Serving: &yes}})
	}

	return s
}
