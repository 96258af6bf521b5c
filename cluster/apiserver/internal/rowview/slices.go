package rowview

import (
	"slices"

	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// reduceSlice leaves out what Kubernetes accepts in an EndpointSlice and no proxy can use.
func reduceSlice(o *kube.Object) (_ *kube.Object, leftOut field.ErrorList) {
	slice := kube.As[discoveryv1.EndpointSlice](o)
	if slice.AddressType == discoveryv1.AddressTypeFQDN {
		leftOut = append(leftOut, field.Forbidden(field.NewPath("addressType"), "host names get no traffic"))
		slice.AddressType = discoveryv1.AddressTypeIPv4
		slice.Endpoints = nil
	}

	isOutOfRange := func(p discoveryv1.EndpointPort) bool {
		return p.Port != nil && len(validation.IsValidPortNum(int(*p.Port))) > 0
	}
	if i := slices.IndexFunc(slice.Ports, isOutOfRange); i >= 0 {
		leftOut = append(leftOut, field.Forbidden(field.NewPath("ports").Index(i), "must be between 1 and 65535"))
		slice.Ports = slices.DeleteFunc(slice.Ports, isOutOfRange)
	}

	for i, endpoint := range slice.Endpoints {
		ref := endpoint.TargetRef
		if ref != nil && ref.Kind == "Pod" && len(validation.IsDNS1123Subdomain(ref.Name)) > 0 {
			path := field.NewPath("endpoints").Index(i).Child("targetRef")
			leftOut = append(leftOut, field.Forbidden(path, "no pod can have that name"))
			slice.Endpoints[i].TargetRef = nil
		}
	}

	if len(leftOut) == 0 {
		return o, nil
	}
	return kube.From(slice), leftOut
}
