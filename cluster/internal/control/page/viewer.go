package page

import (
	"maps"
	"slices"
	"strings"
)

// Viewer is a user of the API server, who sees only what that user may list there.
type Viewer struct {
	Name string
	// Namespace narrows all lists. Default: all namespaces.
	Namespace string
	// MayList takes a resource with its group, as in "jobs.batch", and a namespace or "" for the whole cluster.
	MayList func(resource, namespace string) bool
}

const (
	podResource      = "pods"
	nodeResource     = "nodes"
	eventResource    = "events"
	serviceResource  = "services"
	endpointResource = "endpointslices.discovery.k8s.io"
	claimResource    = "persistentvolumeclaims"
	volumeResource   = "persistentvolumes"
	usageResource    = "pods.metrics.k8s.io"
	// anyResource stands for what the API has no kind for: the store, the parts' warnings, the sets of an application's
	// own rows.
	anyResource = "*.*"
)

var (
	setResources = map[string]string{
		"Deployment":              "deployments.apps",
		"StatefulSet":             "statefulsets.apps",
		"DaemonSet":               "daemonsets.apps",
		"ReplicaSet":              "replicasets.apps",
		"ReplicationController":   "replicationcontrollers",
		"Job":                     "jobs.batch",
		"CronJob":                 "cronjobs.batch",
		"HorizontalPodAutoscaler": "horizontalpodautoscalers.autoscaling",
	}
	routeResources = map[string]string{
		"Route":     "ingresses.networking.k8s.io",
		"Ingress":   "ingresses.networking.k8s.io",
		"HTTPRoute": "httproutes.gateway.networking.k8s.io",
		"GRPCRoute": "grpcroutes.gateway.networking.k8s.io",
		"TLSRoute":  "tlsroutes.gateway.networking.k8s.io",
		"TCPRoute":  "tcproutes.gateway.networking.k8s.io",
		"UDPRoute":  "udproutes.gateway.networking.k8s.io",
	}
	reachResources = []string{
		podResource, nodeResource, "networkpolicies.networking.k8s.io",
		"clusternetworkpolicies.policy.networking.k8s.io",
	}
)

// scope is what a request may see. The zero value is that of the open handler.
type scope struct {
	hasLogin        bool
	user, namespace string
	// The resources that may be listed in the namespace, and in the whole cluster.
	here, everywhere map[string]bool
}

// scope asks all its questions at once, so that none waits while it has the state's turn.
func (v Viewer) scope() scope {
	s := scope{
		hasLogin:   true,
		user:       v.Name,
		namespace:  v.Namespace,
		here:       map[string]bool{},
		everywhere: map[string]bool{},
	}

	namespaced := []string{podResource, eventResource, serviceResource, endpointResource, claimResource, usageResource}
	for _, resource := range slices.AppendSeq(slices.AppendSeq(namespaced, maps.Values(setResources)),
		maps.Values(routeResources)) {
		s.here[resource] = v.MayList(resource, v.Namespace)
	}

	for _, resource := range append([]string{eventResource, volumeResource, anyResource}, reachResources...) {
		s.everywhere[resource] = v.MayList(resource, "")
	}

	return s
}

func (s scope) mayList(resource string) bool    { return !s.hasLogin || s.here[resource] }
func (s scope) mayListAll(resource string) bool { return !s.hasLogin || s.everywhere[resource] }

func (s scope) mayListAny(resources map[string]string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(resources)), s.mayList)
}

// covers takes namespace/name.
func (s scope) covers(key string) bool {
	namespace, _, _ := strings.Cut(key, "/")
	return s.namespace == "" || s.namespace == namespace
}

// showsGlobal is for the items without a namespace in a list that a namespace narrows.
func (s scope) showsGlobal(resource string) bool { return s.namespace == "" && s.mayListAll(resource) }

const notPermitted = "Your roles do not permit this."

func forbiddenList[T any]() pageList[T] {
	return pageList[T]{Unavailable: notPermitted, Forbidden: true, Items: []T{}}
}

// keepIf returns a copy. It counts first, since a list that grows allocates several times its size.
func keepIf[T any](all []T, isKept func(*T) bool) []T {
	size := 0
	for i := range all {
		if isKept(&all[i]) {
			size++
		}
	}

	kept := make([]T, 0, size)
	for i := range all {
		if isKept(&all[i]) {
			kept = append(kept, all[i])
		}
	}

	return kept
}
