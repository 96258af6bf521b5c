package streams

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// target is where a proxied request goes.
type target struct {
	pod  *workload.Pod
	port uint16
}

// findPodPort takes a port's name or number. The default is the pod's first, or else 80.
func (s *Server) findPodPort(ctx context.Context, q *kube.Request, name, port string) (t target, err error) {
	t.pod, err = s.findPod(ctx, q.Namespace, name)
	if err != nil {
		return t, err
	}

	for _, p := range t.pod.Ports {
		if isTCP(p.Protocol) && (port == "" || port == p.Name || port == strconv.Itoa(int(p.Port))) {
			return target{t.pod, p.Port}, nil
		}
	}

	t.port, err = parsePort(cmp.Or(port, "80"))
	return t, err
}

// authorizeTarget asks for more if the port is not declared: it may be private to the pod's localhost, which DialPod
// reaches.
func (s *Server) authorizeTarget(ctx context.Context, q *kube.Request, t target) error {
	isTarget := func(p clusterparts.PodPort) bool { return isTCP(p.Protocol) && p.Port == t.port }
	if slices.ContainsFunc(t.pod.Ports, isTarget) {
		return nil
	}

	forward := *q
	forward.Verb = "create"
	forward.Resource = "pods"
	forward.Name = t.pod.Name
	forward.Subresource = "portforward"
	return s.Authorize(ctx, &forward)
}

// findEndpoint chooses among the ready endpoints that are pods. The default port is the service's first.
func (s *Server) findEndpoint(ctx context.Context, q *kube.Request, name, port string) (t target, _ error) {
	service, err := s.findService(ctx, q.Namespace, name)
	if err != nil {
		return t, err
	}

	i := slices.IndexFunc(service.Ports, func(p clusterparts.ServicePort) bool {
		return isTCP(p.Protocol) && (port == "" || port == p.Name || port == strconv.Itoa(int(p.Port)))
	})

	if i < 0 {
		return t, unavailable("service %q has no TCP port %.40q", name, port)
	}

	pod, ready := "", 0
	for _, slice := range service.Slices {
		k := slices.IndexFunc(slice.Ports, func(p clusterparts.EndpointPort) bool {
			return p.Name == service.Ports[i].Name && p.Port != 0
		})

		for _, e := range slice.Endpoints {
			if k < 0 || !e.Ready || e.Pod == "" {
				continue
			}
			ready++
			if rand.N(ready) == 0 {
				pod, t.port = e.Pod, slice.Ports[k].Port
			}
		}
	}

	if ready > 0 {
		t.pod, err = s.findPod(ctx, q.Namespace, pod)
	}

	if ready == 0 || apierrors.IsNotFound(err) {
		return t, unavailable("no endpoints available for service %q", name)
	}
	if err != nil {
		return t, err
	}

	if k := slices.Index(t.pod.Status.Ports, t.port); k >= 0 && k < len(t.pod.Ports) {
		// It is the node's port that stands for the pod's.
		t.port = t.pod.Ports[k].Port
	}

	return t, nil
}

func (s *Server) findService(ctx context.Context, namespace, name string) (*clusterparts.Service, error) {
	if s.Services == nil {
		return nil, unavailable("this node does not track the endpoints of services")
	}

	key := namespace + "/" + name
	for ev, err := range s.Services(ctx) {
		if err != nil || ev.Op == clusterparts.Put && ev.Key == key {
			return new(ev.Value), err
		}
		if ev.Op == clusterparts.Synced {
			break
		}
	}

	return nil, apierrors.NewNotFound(corev1.Resource("services"), name)
}

func isTCP(p clusterparts.Protocol) bool { return p == "" || p == clusterparts.TCP }
