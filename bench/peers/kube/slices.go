package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
	v1 "k8s.io/api/core/v1"
	discovery "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"
	clientset "k8s.io/client-go/kubernetes"
	discoveryclient "k8s.io/client-go/kubernetes/typed/discovery/v1"
	corelisters "k8s.io/client-go/listers/core/v1"
	"k8s.io/endpointslice"
	"k8s.io/endpointslice/metrics"
	endpointsliceutil "k8s.io/endpointslice/util"
	"k8s.io/klog/v2"
)

// reconciled is what the endpoint slice controller's reconciler works on, in memory: no API server, informers or work
// queue.
type reconciled struct {
	*endpointslice.Reconciler
	byService map[string]map[string]*discovery.EndpointSlice // by name
	names     int
	writes    int // creations, updates and deletions
}

func newReconciled() *reconciled {
	r := &reconciled{byService: map[string]map[string]*discovery.EndpointSlice{}}
	r.Reconciler = endpointslice.NewReconciler(sliceClient{of: r}, anyNode{}, 100,
		endpointsliceutil.NewEndpointSliceTracker(), nil, nil,
		"bench", endpointslice.WithPreferSameTrafficDistributionEnabled(true))
	return r
}

func (r *reconciled) reconcile(s *v1.Service, pods []*v1.Pod) error {
	have := make([]*discovery.EndpointSlice, 0, len(r.byService[s.Name]))
	for _, sl := range r.byService[s.Name] {
		have = append(have, sl)
	}
	return r.Reconcile(klog.Background(), s, pods, have, time.Now())
}

// tracked measures a readiness change of one pod among many. Its arguments are SERVICES and PODS per service.
func tracked(_ context.Context, args []string) (f contender.Figures, err error) {
	if len(args) != 2 {
		return f, errors.New("want SERVICES PODS")
	}

	services, err1 := strconv.Atoi(args[0])
	each, err2 := strconv.Atoi(args[1])
	if err := errors.Join(err1, err2); err != nil {
		return f, err
	}

	metrics.RegisterMetrics()
	before := contender.HeapMB()

	r := newReconciled()
	all, pods := make([]*v1.Service, services), make([][]*v1.Pod, services)
	for i := range all {
		all[i] = selecting(fmt.Sprint("s", i))
		for n := range each {
			pods[i] = append(pods[i], trackedPod(all[i].Name, contender.TrackedPod{Number: i*each + n, Ready: true}))
		}
		if err := r.reconcile(all[i], pods[i]); err != nil {
			return f, err
		}
	}

	f.Tracking.HeapMB = contender.HeapMB() - before
	const changes = 100

	r.writes = 0
	var took []float64
	for i := range changes {
		n := i * 7919 % (services * each)
		s := n / each
		pods[s][n%each] = trackedPod(all[s].Name, contender.TrackedPod{Number: n})
		from := time.Now()
		if err := r.reconcile(all[s], pods[s]); err != nil {
			return f, err
		}
		took = append(took, float64(time.Since(from).Nanoseconds())/1000)
	}

	slices.Sort(took)
	f.Tracking.ChangeUS, f.Tracking.Writes = took[len(took)/2], float64(r.writes)/changes
	sent, err := endpoints(all[0], pods[0]).Marshal()
	f.Tracking.Bytes = float64(len(sent))
	runtime.KeepAlive(r)
	return f, err
}

// endpoints builds a service's legacy Endpoints object as the endpoints controller does, but without truncating it at
// 1,000.
func endpoints(
	s *v1.Service, pods []*v1.Pod,
) *v1.Endpoints { //nolint:staticcheck // it is deprecated: that is the comparison
	ports := []v1.EndpointPort{
		{Port: contender.ServiceTarget, Protocol: v1.ProtocolTCP},
	} //nolint:staticcheck // as above

	set := v1.EndpointSubset{
		Ports: ports,
	} //nolint:staticcheck // as above
	for _, p := range pods {
		a := v1.EndpointAddress{IP: p.Status.PodIP, NodeName: &p.Spec.NodeName, //nolint:staticcheck // as above
			TargetRef: &v1.ObjectReference{Kind: "Pod", Namespace: p.Namespace, Name: p.Name, UID: p.UID}}
		if p.Status.Conditions[0].Status == v1.ConditionTrue {
			set.Addresses = append(set.Addresses, a)
		} else {
			set.NotReadyAddresses = append(set.NotReadyAddresses, a)
		}
	}

	return &v1.Endpoints{
		TypeMeta:   metav1.TypeMeta{Kind: "Endpoints", APIVersion: "v1"}, //nolint:staticcheck // as above
		ObjectMeta: metav1.ObjectMeta{Namespace: s.Namespace, Name: s.Name},
		Subsets:    []v1.EndpointSubset{set},
	} //nolint:staticcheck // as above
}

// life counts the slices that are written over a random sequence of changes, each reconciled by itself: the mean of
// some runs, as the reconciler goes through pods in the random order of Go's maps. Its arguments are SEED PODS CHANGES.
func life(_ context.Context, args []string) (f contender.Figures, err error) {
	if len(args) != 3 {
		return f, errors.New("want SEED PODS CHANGES")
	}

	seed, err1 := strconv.ParseUint(args[0], 10, 64)
	count, err2 := strconv.Atoi(args[1])

	changes, err3 := strconv.Atoi(args[2])
	if err := errors.Join(err1, err2, err3); err != nil {
		return f, err
	}

	metrics.RegisterMetrics()
	const runs = 3
	for range runs {
		r, s, pods := newReconciled(), selecting("s"), map[int]*v1.Pod{}
		for i := range count {
			pods[i] = trackedPod(s.Name, contender.TrackedPod{Number: i, Ready: true})
		}

		writes := 0
		for i, p := range append([]contender.TrackedPod{{Number: 0, Ready: true}},
			contender.PodLife(seed, count, changes)...) {
			pods[p.Number] = trackedPod(s.Name, p)
			if p.Gone {
				delete(pods, p.Number)
			}

			list := make([]*v1.Pod, 0, len(pods))
			for _, p := range pods {
				list = append(list, p)
			}

			if err := r.reconcile(s, list); err != nil {
				return f, err
			}

			if i == 0 { // the initial slices
				writes = r.writes
			}
		}

		f.Tracking.Writes += float64(r.writes-writes) / runs
	}

	return f, nil
}

func selecting(name string) *v1.Service {
	return &v1.Service{TypeMeta: metav1.TypeMeta{Kind: "Service", APIVersion: "v1"},
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name, UID: types.UID(name)},
		Spec: v1.ServiceSpec{
			Selector:   map[string]string{"app": name},
			ClusterIP:  "10.96.0.1",
			ClusterIPs: []string{"10.96.0.1"},
			IPFamilies: []v1.IPFamily{v1.IPv4Protocol},
			Ports: []v1.ServicePort{
				{
					Port:       contender.ServicePort,
					TargetPort: intstr.FromInt32(contender.ServiceTarget),
					Protocol:   v1.ProtocolTCP,
				},
			},
		}}
}

func trackedPod(app string, p contender.TrackedPod) *v1.Pod {
	name, ip, ready := fmt.Sprintf("pod-%06d", p.Number), contender.TrackedPodAddr(p.Number).String(), v1.ConditionFalse
	if p.Ready {
		ready = v1.ConditionTrue
	}

	pod := &v1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: "default",
			Name:      name,
			UID:       types.UID(name),
			Labels:    map[string]string{"app": app},
		},
		Spec: v1.PodSpec{NodeName: contender.TrackedNode(p.Number)},
		Status: v1.PodStatus{PodIP: ip, PodIPs: []v1.PodIP{{IP: ip}}, Phase: v1.PodRunning,
			Conditions: []v1.PodCondition{{Type: v1.PodReady, Status: ready}}},
	}
	if p.Terminating {
		pod.DeletionTimestamp = &metav1.Time{Time: time.Unix(1, 0)}
	}

	return pod
}

// sliceClient is the part of the API server that the reconciler writes to.
type sliceClient struct {
	clientset.Interface
	of *reconciled
}

func (c sliceClient) DiscoveryV1() discoveryclient.DiscoveryV1Interface { return sliceGroup{of: c.of} }

type sliceGroup struct {
	discoveryclient.DiscoveryV1Interface
	of *reconciled
}

func (g sliceGroup) EndpointSlices(string) discoveryclient.EndpointSliceInterface {
	return sliceWriter{of: g.of}
}

type sliceWriter struct {
	discoveryclient.EndpointSliceInterface
	of *reconciled
}

func (w sliceWriter) Create(
	_ context.Context, s *discovery.EndpointSlice, _ metav1.CreateOptions,
) (*discovery.EndpointSlice, error) {
	w.of.names++
	s.Name = fmt.Sprint(s.GenerateName, w.of.names)
	return w.put(s)
}

func (w sliceWriter) Update(
	_ context.Context, s *discovery.EndpointSlice, _ metav1.UpdateOptions,
) (*discovery.EndpointSlice, error) {
	return w.put(s)
}

func (w sliceWriter) put(s *discovery.EndpointSlice) (*discovery.EndpointSlice, error) {
	w.of.writes++
	service := s.Labels[discovery.LabelServiceName]
	if w.of.byService[service] == nil {
		w.of.byService[service] = map[string]*discovery.EndpointSlice{}
	}
	w.of.byService[service][s.Name] = s
	return s, nil
}

func (w sliceWriter) Delete(_ context.Context, name string, _ metav1.DeleteOptions) error {
	w.of.writes++
	for _, all := range w.of.byService {
		delete(all, name)
	}
	return nil
}

// anyNode is a NodeLister in which every node exists.
type anyNode struct{ corelisters.NodeLister }

func (anyNode) Get(name string) (*v1.Node, error) {
	return &v1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{v1.LabelTopologyZone: "zone-1"}},
	}, nil
}

func (anyNode) List(labels.Selector) ([]*v1.Node, error) { return nil, nil }
