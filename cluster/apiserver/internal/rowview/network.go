package rowview

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// completeService takes from the row what the allocator has a say in.
func completeService(in *reading, o *kube.Object) {
	row := decodeOrNil(in.Row.Value)
	for _, member := range []string{
		"clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy", "ports", "healthCheckNodePort",
	} {
		kube.SetField(o, kube.Field[any](row, "spec", member), "spec", member)
	}
	kube.SetField(o, kube.Field[any](row, "status"), "status")
}

// prepareService lets a client change the type alone, and leave out what was allocated. The table does the same, but
// only after validation has seen the object.
func prepareService(c *kube.Change) {
	if c.Old == nil || c.Delete != nil {
		return
	}

	old := kube.As[corev1.Service](c.Old)
	s := kube.As[corev1.Service](c.New)
	for _, key := range []string{clusterparts.AnnotationOwner, clusterparts.AnnotationOwnerCreated} {
		if value, has := old.Annotations[key]; has {
			metav1.SetMetaDataAnnotation(&s.ObjectMeta, key, value)
		}
	}

	inheritAddresses(&old.Spec, &s.Spec)
	dropFormerFields(&old.Spec, &s.Spec)
	if old.Spec.Type == corev1.ServiceTypeLoadBalancer && s.Spec.Type != old.Spec.Type {
		s.Status.LoadBalancer.Ingress = nil
	}

	c.New = kube.From(s)
}

func inheritAddresses(old, s *corev1.ServiceSpec) {
	s.ClusterIP = cmp.Or(s.ClusterIP, old.ClusterIP)
	s.IPFamilyPolicy = cmp.Or(s.IPFamilyPolicy, old.IPFamilyPolicy)
	if s.ClusterIP != old.ClusterIP {
		clearUnchanged(old.ClusterIPs, &s.ClusterIPs)
	} else if len(s.ClusterIPs) == 0 {
		s.ClusterIPs = old.ClusterIPs
	}

	if len(s.IPFamilies) == 0 {
		s.IPFamilies = old.IPFamilies
	}

	if p := s.IPFamilyPolicy; p != nil && *p == corev1.IPFamilyPolicySingleStack && len(old.IPFamilies) > 1 {
		// The table keeps the first.
		clearUnchanged(old.ClusterIPs, &s.ClusterIPs)
		clearUnchanged(old.IPFamilies, &s.IPFamilies)
	}
}

// dropFormerFields clears what the service may no longer have. What the client has changed is left for validation to
// refuse.
func dropFormerFields(old, s *corev1.ServiceSpec) {
	isBalanced := s.Type == corev1.ServiceTypeLoadBalancer
	isAlias := s.Type == corev1.ServiceTypeExternalName
	if isAlias {
		clearUnchanged(old.ClusterIP, &s.ClusterIP)
		clearUnchanged(old.ClusterIPs, &s.ClusterIPs)
		clearUnchanged(old.IPFamilies, &s.IPFamilies)
		clearUnchanged(old.IPFamilyPolicy, &s.IPFamilyPolicy)
		clearUnchanged(old.InternalTrafficPolicy, &s.InternalTrafficPolicy)
	}

	if !isBalanced {
		clearUnchanged(old.AllocateLoadBalancerNodePorts, &s.AllocateLoadBalancerNodePorts)
		clearUnchanged(old.LoadBalancerClass, &s.LoadBalancerClass)
	}

	if !isBalanced || s.ExternalTrafficPolicy != corev1.ServiceExternalTrafficPolicyLocal {
		clearUnchanged(old.HealthCheckNodePort, &s.HealthCheckNodePort)
	}
	if isBalanced || s.Type == corev1.ServiceTypeNodePort {
		return
	}
	if isAlias || len(s.ExternalIPs) == 0 {
		clearUnchanged(old.ExternalTrafficPolicy, &s.ExternalTrafficPolicy)
	}

	for i, p := range s.Ports {
		if slices.ContainsFunc(old.Ports, func(was corev1.ServicePort) bool { return was.NodePort == p.NodePort }) {
			s.Ports[i].NodePort = 0
		}
	}
}

func clearUnchanged[T any](old T, value *T) {
	if reflect.DeepEqual(old, *value) {
		*value = *new(T)
	}
}

// putServiceStatus has the proxies serve the addresses that a client's load balancer reports. The table would not
// remove the last one.
func putServiceStatus(v *view, tx *raftstore.Tx, c *kube.Change) error {
	kv, _ := tx.Get(v.rowKey(c.Name)) // it exists
	row, err := kube.Decode(kv.Value)
	if err != nil {
		return err
	}

	row.Object["status"] = map[string]any{"loadBalancer": kube.Field[any](c.New, "status", "loadBalancer")}
	var s clusterparts.Service
	if err := s.UnmarshalJSON(kube.Encode(row.Object)); err != nil {
		return err
	}

	tx.Put(kv.Key, kube.Encode(s))
	return nil
}

// isMirror reports whether the tables have made the object from Endpoints.
func isMirror(o *kube.Object) bool {
	label := func(key string) string { return kube.Field[string](o, "metadata", "labels", key) }
	return o.GetKind() == "EndpointSlice" && label(clusterparts.LabelManagedBy) == "clusterparts-endpoints" &&
		strings.HasPrefix(o.GetName(), label(clusterparts.LabelServiceName)+".endpoints-")
}

func completeSlice(in *reading, o *kube.Object) { in.isDerived = isMirror(o) }

var routeTraits = traits{
	afterPut: warnOfForeignHosts,
	fromRow: func(in *reading) (*kube.Object, error) {
		return pickMembers(in.Row.Value, map[string]string{"spec": "spec"}), nil
	},
	complete: func(in *reading, o *kube.Object) {
		row := decodeOrZero[state.RouteObject](in.Row.Value)
		in.side.Metadata.Generation = row.Generation // the conditions name it
		in.side.Metadata.CreationTimestamp.Time = row.Created
		if status := decodeOrNil(row.Status.Kubernetes); status != nil {
			o.Object["status"] = status.Object
		} else if in.Written != nil && (row.Kind == "IngressClass" || row.Kind == "ReferenceGrant") {
			// These show no status, so the gateway's report must not give their next update a conflict. Any other
			// change of the row comes with a manifest, or ends Written.
			manifest, _ := in.Get(keys.ObjectKey(in.Row.Key))
			in.revision = max(manifest.Mod, in.side.Revision)
		}
	},
}
