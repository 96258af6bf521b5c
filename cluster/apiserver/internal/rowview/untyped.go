package rowview

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	metatable "k8s.io/apimachinery/pkg/api/meta/table"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/routespec"
)

const gatewayGroup = "gateway.networking.k8s.io"

// untypedKinds are custom resources in Kubernetes. Their versions differ only in name. columns are members of the spec.
var untypedKinds = map[string]struct{ plural, shortNames, otherVersions, columns string }{
	"GatewayClass":         {"gatewayclasses", "gc", "v1beta1", "controllerName"},
	"Gateway":              {"gateways", "gtw", "v1beta1", "gatewayClassName"},
	"ListenerSet":          {"listenersets", "lset", "", ""},
	"HTTPRoute":            {"httproutes", "", "v1beta1", "hostnames"},
	"GRPCRoute":            {"grpcroutes", "", "", "hostnames"},
	"TLSRoute":             {"tlsroutes", "", "v1alpha3 v1alpha2", "hostnames"},
	"TCPRoute":             {"tcproutes", "", "v1alpha2", ""},
	"UDPRoute":             {"udproutes", "", "v1alpha2", ""},
	"ReferenceGrant":       {"referencegrants", "refgrant", "v1beta1", ""},
	"BackendTLSPolicy":     {"backendtlspolicies", "btlspolicy", "v1alpha3", ""},
	"ClusterNetworkPolicy": {"clusternetworkpolicies", "cnp", "", "tier priority"},
}

// untypedSchema leaves the spec to the tables, which check it.
const untypedSchema = `{"type":"object","properties":{"apiVersion":{"type":"string"},"kind":{"type":"string"},"metadata":{"type":"object"},` +
	`"spec":{"type":"object","x-kubernetes-preserve-unknown-fields":true},"status":{"type":"object","x-kubernetes-preserve-unknown-fields":true}}}`

// newUntyped returns the versions of a kind, which share an empty View.
func newUntyped(preferred schema.GroupVersionKind, namespaced bool) (all []*kube.Type) {
	k := untypedKinds[preferred.Kind]
	shared := &kube.View{}

	normalize := withSpecDefaults(preferred.Kind)
	singular := strings.ToLower(preferred.Kind)
	for version := range strings.FieldsSeq(preferred.Version + " " + k.otherVersions) {
		t := &kube.Type{
			GroupVersionKind: preferred.GroupKind().WithVersion(version),
			Plural:           cmp.Or(k.plural, singular+"s"),
			Singular:         singular,
			ListKind:         preferred.Kind + "List",
			ShortNames:       strings.Fields(k.shortNames),
			Namespaced:       namespaced,
			View:             shared,
			Schema:           json.RawMessage(untypedSchema),
			Normalize:        normalize,
			HasGeneration:    true,
			Subresources:     map[string]*kube.Subresource{"status": kube.Status},
		}
		if t.Group == gatewayGroup {
			t.Categories = []string{"gateway-api"}
		}

		if version != preferred.Version {
			t.FromView = convertTo(t.GroupVersionKind)
			t.ToView = convertTo(preferred)
		}

		setColumns(t, strings.Fields(k.columns))
		all = append(all, t)
	}

	return all
}

func convertTo(kind schema.GroupVersionKind) func(context.Context, []*kube.Object) ([]*kube.Object, error) {
	return func(_ context.Context, objects []*kube.Object) ([]*kube.Object, error) {
		for _, o := range objects {
			o.SetGroupVersionKind(kind)
		}
		return objects, nil
	}
}

// withSpecDefaults returns the Normalize of a kind. It gives a spec with a misspelt field no defaults, since the tables
// know that field by the one that is missing.
func withSpecDefaults(kind string) func(*kube.Object) ([]string, error) {
	fields, isRoute := routespec.Kinds[kind]
	if !isRoute {
		return normalizeUntyped
	}

	setDefaults := routespec.PublishedDefaults(kind, "spec")
	return func(o *kube.Object) ([]string, error) {
		unknown, err := normalizeUntyped(o)
		if err != nil {
			return nil, err
		}

		if !slices.ContainsFunc(fields.CheckFields(kube.Encode(o.Object["spec"])), manifest.Fault.IsNearMiss) {
			setDefaults(o.Object)
		}

		return unknown, nil
	}
}

func normalizeUntyped(o *kube.Object) (unknown []string, err error) {
	var known struct {
		metav1.TypeMeta `json:",inline"`
		Metadata        metav1.ObjectMeta `json:"metadata"`
		Spec            map[string]any    `json:"spec,omitzero"`
		Status          map[string]any    `json:"status,omitempty"`
	}

	unknown, err = kube.DecodeStrictly(kube.Encode(o.Object), &known)
	if err == nil {
		o.Object = kube.From(&known).Object
	}

	return unknown, err
}

func setColumns(t *kube.Type, members []string) {
	for _, name := range slices.Concat([]string{"Name"}, members, []string{"Age"}) {
		t.Columns = append(t.Columns, metav1.TableColumnDefinition{Name: name, Type: "string"})
	}

	t.Columns[0].Format = "name"
	t.Cells = func(o *kube.Object) []any {
		cells := []any{o.GetName()}
		for _, member := range members {
			text := ""
			if value := kube.Field[any](o, "spec", member); value != nil {
				text = fmt.Sprint(value)
			}
			cells = append(cells, text)
		}
		return append(cells, metatable.ConvertToHumanReadableDateType(o.GetCreationTimestamp()))
	}
}
