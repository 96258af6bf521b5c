//go:build ignore

// Command gen asks Kubernetes' own code (v0.37.0 of its modules, that is Kubernetes 1.37) which fields its types have
// and which label selectors it accepts. It generated the files in this directory. Run it in a separate module:
//
//	mkdir /tmp/gen && cp gen.go /tmp/gen/main.go && cd /tmp/gen && sed -i 1d main.go
//	go mod init gen && go get k8s.io/api@v0.37.0 k8s.io/apimachinery@v0.37.0 && go mod tidy
//	go run . fields > fields.json && go run . selectors > selectors.json
package main

import (
	"encoding/json"
	"fmt"
	"math/rand"
	"os"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

func main() {
	var v any
	switch strings.Join(os.Args[1:], " ") {
	case "fields":
		v = fields()
	case "selectors":
		v = selectors()
	default:
		fmt.Fprintln(os.Stderr, "usage: gen fields|selectors")
		os.Exit(2)
	}

	enc := json.NewEncoder(os.Stdout)
	if err := enc.Encode(v); err != nil {
		panic(err)
	}
}

func fields() map[string][]string {
	out := map[string][]string{}
	for _, v := range []any{
		metav1.ObjectMeta{},
		metav1.ListMeta{},
		corev1.Service{},
		corev1.ServiceSpec{},
		corev1.ServicePort{},
		corev1.ServiceStatus{},
		corev1.SessionAffinityConfig{},
		corev1.ClientIPConfig{},
		corev1.LoadBalancerStatus{},
		corev1.LoadBalancerIngress{},
		discoveryv1.EndpointSlice{},
		discoveryv1.Endpoint{},
		discoveryv1.EndpointConditions{},
		discoveryv1.EndpointHints{},
		discoveryv1.EndpointPort{},
		discoveryv1.ForZone{},
		discoveryv1.ForNode{},
		corev1.ObjectReference{},
		corev1.Pod{},
		corev1.PodSpec{},
		corev1.Container{},
		corev1.ContainerPort{},
		corev1.PodStatus{},
		corev1.PodCondition{},
		corev1.PodIP{},
		corev1.Node{},
		corev1.NodeSpec{},
		corev1.NodeStatus{},
		corev1.NodeAddress{},
		corev1.Namespace{},
		corev1.NamespaceSpec{},
		corev1.NamespaceStatus{},
	} {
		t := reflect.TypeOf(v)
		var names []string
		collect(t, &names)
		slices.Sort(names)
		out[t.Name()] = names
	}

	return out
}

func collect(t reflect.Type, names *[]string) {
	for i := range t.NumField() {
		f := t.Field(i)
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if f.Anonymous && name == "" {
			collect(f.Type, names)
		} else if name != "-" {
			*names = append(*names, name)
		}
	}
}

type answer struct {
	Selector string
	OK       bool
	Matches  []int `json:",omitempty"` // indexes of sets
}

func selectors() any {
	sets := []labels.Set{
		nil, {"a": ""}, {"a": "x"}, {"a": "y", "b": "x"}, {"b": "z"}, {"in": "notin"}, {"a": "in", "x/c": "1"},
		{"notin": "x", "b": ""},
	}
	parts := []string{
		"a", "b", "in", "notin", "x/c", "-", "x", "y", "z", "1", "!", "=", "==", "!=", "(", ")", ",", ",", " ", " ",
		"in (", "notin (", "x,y)", ">", "", "a=x", "b in (x,z)", "a in (", "!a", "A_b.c-d",
	}
	r := rand.New(rand.NewSource(1))
	seen := map[string]bool{}

	var out []answer
	good := 0
	for len(out) < 4000 {
		var s string
		for range 1 + r.Intn(7) {
			s += parts[r.Intn(len(parts))]
		}

		if seen[s] {
			continue
		}

		seen[s] = true
		sel, err := labels.Parse(s)
		if err != nil && len(out)-good > 2500 {
			continue
		}

		a := answer{Selector: s, OK: err == nil}
		if err == nil {
			good++
			for i, set := range sets {
				if sel.Matches(set) {
					a.Matches = append(a.Matches, i)
				}
			}
		}

		out = append(out, a)
	}

	return map[string]any{"Sets": sets, "Answers": out}
}
