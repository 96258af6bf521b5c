// Package routespec has the specs of Ingress, IngressClass and the kinds of the Gateway API, with their defaults and
// validation.
//
// Package service/gateway/kube decodes and validates the specs, and translates them for the gateway. Package
// cluster/state only checks the names and types of their fields, with [Kind.CheckFields], before it stores them. This
// package does not import the gateway, so that a node or client without an ingress does not link it: the rules that
// only the gateway knows are behind [Dataplane].
//
// A function whose name begins with "check" returns the reason why a value is invalid, or "".
package routespec

import (
	"reflect"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// Kind describes one kind of object.
type Kind struct {
	APIVersions   []string // the preferred version first
	ClusterScoped bool
	IsPolicy      bool
	Spec          reflect.Type
}

// Kinds has the kinds by name.
var Kinds = map[string]Kind{
	"Ingress":          {APIVersions: ingressVersions, Spec: reflect.TypeFor[Ingress]()},
	"IngressClass":     {APIVersions: ingressVersions, Spec: reflect.TypeFor[IngressClass](), ClusterScoped: true},
	"GatewayClass":     {APIVersions: v1And("v1beta1"), Spec: reflect.TypeFor[GatewayClass](), ClusterScoped: true},
	"Gateway":          {APIVersions: v1And("v1beta1"), Spec: reflect.TypeFor[Gateway]()},
	"ListenerSet":      {APIVersions: v1And(), Spec: reflect.TypeFor[ListenerSet]()},
	"HTTPRoute":        {APIVersions: v1And("v1beta1"), Spec: reflect.TypeFor[HTTPRoute]()},
	"GRPCRoute":        {APIVersions: v1And(), Spec: reflect.TypeFor[GRPCRoute]()},
	"TLSRoute":         {APIVersions: v1And("v1alpha3", "v1alpha2"), Spec: reflect.TypeFor[TLSRoute]()},
	"TCPRoute":         {APIVersions: v1And("v1alpha2"), Spec: reflect.TypeFor[StreamRoute]()},
	"UDPRoute":         {APIVersions: v1And("v1alpha2"), Spec: reflect.TypeFor[StreamRoute]()},
	"ReferenceGrant":   {APIVersions: v1And("v1beta1"), Spec: reflect.TypeFor[ReferenceGrant]()},
	"BackendTLSPolicy": {APIVersions: v1And("v1alpha3"), Spec: reflect.TypeFor[BackendTLSPolicy](), IsPolicy: true},
}

var ingressVersions = []string{"networking.k8s.io/v1"}

// v1And returns the API versions of a kind of the Gateway API.
func v1And(older ...string) []string {
	all := []string{GatewayGroup + "/v1"}
	for _, version := range older {
		all = append(all, GatewayGroup+"/"+version)
	}
	return all
}

// CheckFields returns the unknown fields of a spec, and the values of a wrong type. It does not apply the rules for
// values, so it accepts an invalid host name, for example.
func (k Kind) CheckFields(spec []byte) []manifest.Fault {
	return manifest.CheckFields(spec, k.Spec, plainType)
}

// plainType returns the type that a scalar type has in JSON, without its rules. It returns any other type unchanged.
func plainType(t reflect.Type) reflect.Type {
	switch {
	case t.Kind() == reflect.String || t == reflect.TypeFor[Duration]():
		return reflect.TypeFor[string]()
	case t == reflect.TypeFor[Port]():
		return reflect.TypeFor[uint16]()
	}
	return t
}
