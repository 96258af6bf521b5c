package clusterparts

import (
	"encoding/json"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// The structs that manifests are decoded into have exactly the fields of Kubernetes 1.37. Otherwise a real manifest
// would be rejected, or a typo accepted. testdata/kubernetes/gen.go generated the list.
func TestFieldsMatchKubernetes(t *testing.T) {
	data, err := os.ReadFile("testdata/kubernetes/fields.json")
	if err != nil {
		t.Fatal(err)
	}

	var want map[string][]string
	if err := json.Unmarshal(data, &want); err != nil {
		t.Fatal(err)
	}

	for name, v := range map[string]any{
		"ObjectMeta":            manifest.Meta{},
		"Service":               kubeService{},
		"ServiceSpec":           kubeServiceSpec{},
		"ServicePort":           kubeServicePort{},
		"ServiceStatus":         kubeServiceStatus{},
		"SessionAffinityConfig": kubeAffinity{},
		"ClientIPConfig":        kubeClientIP{},
		"LoadBalancerStatus":    kubeLoadBalancer{},
		"LoadBalancerIngress":   kubeIngress{},
		"EndpointSlice":         kubeSlice{},
		"Endpoint":              kubeEndpoint{},
		"EndpointConditions":    kubeConditions{},
		"EndpointHints":         kubeHints{},
		"EndpointPort":          kubeEndpointPort{},
		"ForZone":               kubeName{},
		"ForNode":               kubeName{},
		"ObjectReference":       kubeReference{},
		"Pod":                   kubePod{},
		"PodSpec":               kubePodSpec{},
		"Container":             kubeContainer{},
		"ContainerPort":         kubeContainerPort{},
		"PodStatus":             kubePodStatus{},
		"PodCondition":          kubePodCondition{},
		"PodIP":                 kubePodIP{},
		"Node":                  kubeNode{},
		"NodeSpec":              kubeNode{}.Spec,
		"NodeStatus":            kubeNodeStatus{},
		"NodeAddress":           kubeNodeAddress{},
		"Namespace":             kubeNamespace{},
		"NamespaceSpec":         kubeNamespaceSpec{},
		"NamespaceStatus":       kubeNamespaceStatus{},
	} {
		got := jsonNames(reflect.TypeOf(v))
		slices.Sort(got)
		got = slices.Compact(got)
		if !slices.Equal(got, want[name]) {
			t.Errorf("%s has %v, Kubernetes has %v", name, got, want[name])
		}
	}
}

func jsonNames(t reflect.Type) (names []string) {
	for f := range t.Fields() {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		switch {
		case f.Anonymous && f.Type.Kind() == reflect.Struct:
			names = append(names, jsonNames(f.Type)...)
		case f.IsExported():
			names = append(names, name)
		}
	}

	return names
}
