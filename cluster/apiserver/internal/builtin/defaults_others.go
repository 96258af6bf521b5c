package builtin

import (
	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"
	certificatesv1 "k8s.io/api/certificates/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	flowcontrolv1 "k8s.io/api/flowcontrol/v1"
	networkingv1 "k8s.io/api/networking/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	resourcev1 "k8s.io/api/resource/v1"
	schedulingv1 "k8s.io/api/scheduling/v1"
	storagev1 "k8s.io/api/storage/v1"
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"
	apiregistrationv1 "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"
)

var otherDefaults = []defaulter{
	forEach(defaultSecret),
	forEach(func(a *corev1.ServiceAccount) {
		for i, secret := range a.Secrets {
			a.Secrets[i] = corev1.ObjectReference{Name: secret.Name}
		}
	}),
	forEach(func(n *corev1.Namespace) {
		ifZero(&n.Status.Phase, "Active")
		if n.Name != "" {
			n.Labels = labels.Merge(n.Labels, labels.Set{corev1.LabelMetadataName: n.Name})
		}
	}),
	forEach(func(s *corev1.NodeSpec) {
		// The older field wins, since a client that knows only that one may have changed it.
		if s.PodCIDR != "" && (len(s.PodCIDRs) == 0 || s.PodCIDRs[0] != s.PodCIDR) {
			s.PodCIDRs = []string{s.PodCIDR}
		} else if len(s.PodCIDRs) > 0 {
			s.PodCIDR = s.PodCIDRs[0]
		}
	}),
	forEach(func(s *corev1.NodeStatus) {
		if len(s.Allocatable) == 0 {
			s.Allocatable = s.Capacity.DeepCopy()
		}
	}),
	forEach(func(l *corev1.LimitRangeItem) {
		if l.Type == corev1.LimitTypeContainer {
			addMissing(&l.Default, l.Max)
			addMissing(&l.DefaultRequest, l.Default)
			addMissing(&l.DefaultRequest, l.Min)
		}
	}),
	forEach(func(c *schedulingv1.PriorityClass) { ifNil(&c.PreemptionPolicy, "PreemptLowerPriority") }),

	forEach(defaultService),
	forEach(func(p *corev1.ServicePort) {
		ifZero(&p.Protocol, "TCP")
		if p.TargetPort.IntVal == 0 && p.TargetPort.StrVal == "" {
			p.TargetPort = intstr.FromInt32(p.Port)
		}
	}),
	forEach(func(p *corev1.EndpointPort) { ifZero(&p.Protocol, "TCP") }),
	forEach(func(p *discoveryv1.EndpointPort) { ifNil(&p.Protocol, "TCP"); ifNil(&p.Name, "") }),
	forEach(func(p *networkingv1.NetworkPolicyPort) { ifNil(&p.Protocol, "TCP") }),
	forEach(func(s *networkingv1.NetworkPolicySpec) {
		if len(s.PolicyTypes) == 0 {
			s.PolicyTypes = []networkingv1.PolicyType{"Ingress", "Egress"}[:1+min(len(s.Egress), 1)]
		}
	}),
	forEach(func(r *networkingv1.IngressClassParametersReference) { ifNil(&r.Scope, "Cluster") }),

	forEach(func(v *corev1.PersistentVolume) {
		ifZero(&v.Spec.PersistentVolumeReclaimPolicy, "Retain")
		ifNil(&v.Spec.VolumeMode, "Filesystem")
		ifZero(&v.Status.Phase, "Pending")
	}),
	forEach(func(s *corev1.ISCSIPersistentVolumeSource) { ifZero(&s.ISCSIInterface, "default") }),
	forEach(func(s *corev1.RBDPersistentVolumeSource) {
		ifZero(&s.RBDPool, "rbd")
		ifZero(&s.RadosUser, "admin")
		ifZero(&s.Keyring, "/etc/ceph/keyring")
	}),
	forEach(func(s *corev1.ScaleIOPersistentVolumeSource) {
		ifZero(&s.StorageMode, "ThinProvisioned")
		ifZero(&s.FSType, "xfs")
	}),
	forEach(func(s *corev1.PersistentVolumeClaimSpec) { ifNil(&s.VolumeMode, "Filesystem") }),
	forEach(func(s *corev1.PersistentVolumeClaimStatus) { ifZero(&s.Phase, "Pending") }),
	forEach(func(c *storagev1.StorageClass) {
		ifNil(&c.ReclaimPolicy, "Delete")
		ifNil(&c.VolumeBindingMode, "Immediate")
	}),
	forEach(func(s *storagev1.CSIDriverSpec) {
		ifNil(&s.AttachRequired, true)
		ifNil(&s.FSGroupPolicy, "ReadWriteOnceWithFSType")
		for _, option := range []**bool{&s.PodInfoOnMount, &s.RequiresRepublish, &s.SELinuxMount, &s.StorageCapacity} {
			ifNil(option, false)
		}
		if len(s.VolumeLifecycleModes) == 0 {
			s.VolumeLifecycleModes = []storagev1.VolumeLifecycleMode{"Persistent"}
		}
	}),

	forEach(func(r *rbacv1.RoleRef) { ifZero(&r.APIGroup, rbacv1.GroupName) }),
	forEach(func(s *rbacv1.Subject) {
		if s.Kind == rbacv1.UserKind || s.Kind == rbacv1.GroupKind {
			ifZero(&s.APIGroup, rbacv1.GroupName)
		}
	}),
	forEach(func(s *certificatesv1.PodCertificateRequestSpec) { ifNil(&s.MaxExpirationSeconds, 24*3600) }),

	forEach(apiextensionsv1.SetObjectDefaults_CustomResourceDefinition),
	forEach(apiregistrationv1.SetObjectDefaults_APIService),
	forEach(func(w *admissionregistrationv1.ValidatingWebhook) {
		defaultMatching(&w.MatchPolicy, &w.NamespaceSelector, &w.ObjectSelector)
		ifNil(&w.FailurePolicy, "Fail")
		ifNil(&w.TimeoutSeconds, 10)
	}),
	forEach(func(w *admissionregistrationv1.MutatingWebhook) {
		defaultMatching(&w.MatchPolicy, &w.NamespaceSelector, &w.ObjectSelector)
		ifNil(&w.FailurePolicy, "Fail")
		ifNil(&w.TimeoutSeconds, 10)
		ifNil(&w.ReinvocationPolicy, "Never")
	}),
	forEach(func(m *admissionregistrationv1.MatchResources) {
		defaultMatching(&m.MatchPolicy, &m.NamespaceSelector, &m.ObjectSelector)
	}),
	forEach(func(r *admissionregistrationv1.Rule) { ifNil(&r.Scope, "*") }),
	forEach(func(r *admissionregistrationv1.ServiceReference) { ifNil(&r.Port, 443) }),
	forEach(func(s *admissionregistrationv1.ValidatingAdmissionPolicySpec) { ifNil(&s.FailurePolicy, "Fail") }),
	forEach(func(s *admissionregistrationv1.MutatingAdmissionPolicySpec) { ifNil(&s.FailurePolicy, "Fail") }),

	forEach(func(r *resourcev1.ExactDeviceRequest) { defaultAllocation(&r.AllocationMode, &r.Count) }),
	forEach(func(r *resourcev1.DeviceSubRequest) { defaultAllocation(&r.AllocationMode, &r.Count) }),
	forEach(func(t *resourcev1.DeviceToleration) { ifZero(&t.Operator, "Equal") }),

	forEach(func(s *flowcontrolv1.FlowSchemaSpec) { ifZero(&s.MatchingPrecedence, 1000) }),
	forEach(func(c *flowcontrolv1.ExemptPriorityLevelConfiguration) {
		ifNil(&c.NominalConcurrencyShares, 0)
		ifNil(&c.LendablePercent, 0)
	}),
	forEach(func(c *flowcontrolv1.LimitedPriorityLevelConfiguration) {
		ifNil(&c.NominalConcurrencyShares, 30)
		ifNil(&c.LendablePercent, 0)
	}),
	forEach(func(c *flowcontrolv1.QueuingConfiguration) {
		ifZero(&c.Queues, 64)
		ifZero(&c.QueueLengthLimit, 50)
		ifZero(&c.HandSize, 8)
	}),
}

// defaultSecret also moves stringData, which is only written, into data.
func defaultSecret(s *corev1.Secret) {
	ifZero(&s.Type, "Opaque")
	if s.Data == nil {
		s.Data = map[string][]byte{}
	}
	for key, text := range s.StringData {
		s.Data[key] = []byte(text)
	}
	s.StringData = nil
}

func defaultService(service *corev1.Service) {
	s := &service.Spec
	ifZero(&s.SessionAffinity, "None")
	if s.SessionAffinity == "ClientIP" {
		ifNil(&allocate(&allocate(&s.SessionAffinityConfig).ClientIP).TimeoutSeconds, 3*3600)
	} else {
		s.SessionAffinityConfig = nil
	}

	ifZero(&s.Type, "ClusterIP")
	if s.Type == "ExternalName" {
		return
	}

	ifNil(&s.InternalTrafficPolicy, "Cluster")
	hasExternalIPs := len(s.ExternalIPs) > 0 //nolint:staticcheck // manifests have it
	if s.Type == "NodePort" || s.Type == "LoadBalancer" || s.Type == "ClusterIP" && hasExternalIPs {
		ifZero(&s.ExternalTrafficPolicy, "Cluster")
	}

	if s.Type == "LoadBalancer" {
		ifNil(&s.AllocateLoadBalancerNodePorts, true)
		for i, point := range service.Status.LoadBalancer.Ingress {
			if point.IP != "" {
				ifNil(&service.Status.LoadBalancer.Ingress[i].IPMode, "VIP")
			}
		}
	}
}

func defaultMatching(policy **admissionregistrationv1.MatchPolicyType, namespaces, objects **metav1.LabelSelector) {
	ifNil(policy, "Equivalent")
	allocate(namespaces)
	allocate(objects)
}

func defaultAllocation(mode *resourcev1.DeviceAllocationMode, count *int64) {
	ifZero(mode, "ExactCount")
	if *mode == "ExactCount" {
		ifZero(count, 1)
	}
}
