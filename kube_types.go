package clusterparts

import "github.com/clusterparts/clusterparts/internal/manifest"

// The structs below mirror those of v1 and discovery.k8s.io/v1 in Kubernetes 1.37, with all their fields: first the fields
// that this package uses, then the others as Unread.

type unread = manifest.Unread

type kubeService struct {
	manifest.TypeMeta
	Metadata manifest.Meta     `json:"metadata"`
	Spec     kubeServiceSpec   `json:"spec"`
	Status   kubeServiceStatus `json:"status,omitzero"`

	sourcePaths // of the load-balancer addresses
}

type kubeServiceSpec struct {
	Type                     string            `json:"type,omitempty"`
	Selector                 map[string]string `json:"selector,omitempty"`
	Ports                    []kubeServicePort `json:"ports,omitempty"`
	ClusterIP                string            `json:"clusterIP,omitempty"`
	ClusterIPs               []string          `json:"clusterIPs,omitempty"`
	IPFamilies               []string          `json:"ipFamilies,omitempty"`
	IPFamilyPolicy           *string           `json:"ipFamilyPolicy,omitempty"`
	ExternalIPs              []string          `json:"externalIPs,omitempty"`
	ExternalName             string            `json:"externalName,omitempty"`
	LoadBalancerSourceRanges []string          `json:"loadBalancerSourceRanges,omitempty"`
	LoadBalancerClass        *string           `json:"loadBalancerClass,omitempty"`
	SessionAffinity          string            `json:"sessionAffinity,omitempty"`
	SessionAffinityConfig    *kubeAffinity     `json:"sessionAffinityConfig,omitempty"`
	InternalTrafficPolicy    *string           `json:"internalTrafficPolicy,omitempty"`
	ExternalTrafficPolicy    string            `json:"externalTrafficPolicy,omitempty"`
	TrafficDistribution      *string           `json:"trafficDistribution,omitempty"`
	HealthCheckNodePort      int32             `json:"healthCheckNodePort,omitempty"`
	PublishNotReadyAddresses bool              `json:"publishNotReadyAddresses,omitempty"`

	AllocateLoadBalancerNodePorts *bool  `json:"allocateLoadBalancerNodePorts,omitempty"`
	LoadBalancerIP                string `json:"loadBalancerIP,omitempty"`
}

type kubeServicePort struct {
	Name        string                `json:"name,omitempty"`
	Protocol    string                `json:"protocol,omitempty"`
	Port        int32                 `json:"port"`
	TargetPort  *manifest.IntOrString `json:"targetPort,omitempty"`
	NodePort    int32                 `json:"nodePort,omitempty"`
	AppProtocol *string               `json:"appProtocol,omitempty"`
}

type kubeAffinity struct {
	ClientIP *kubeClientIP `json:"clientIP,omitempty"`
}

type kubeClientIP struct {
	TimeoutSeconds *int32 `json:"timeoutSeconds,omitempty"`
}

type kubeServiceStatus struct {
	LoadBalancer kubeLoadBalancer `json:"loadBalancer,omitzero"`

	Conditions unread `json:"conditions,omitempty"`
}

type kubeLoadBalancer struct {
	Ingress []kubeIngress `json:"ingress,omitempty"`
}

type kubeIngress struct {
	IP     string  `json:"ip,omitempty"`
	IPMode *string `json:"ipMode,omitempty"`

	Hostname unread `json:"hostname,omitempty"`
	Ports    unread `json:"ports,omitempty"`
}

type kubeSlice struct {
	manifest.TypeMeta
	Metadata    manifest.Meta      `json:"metadata"`
	AddressType string             `json:"addressType"`
	Endpoints   []kubeEndpoint     `json:"endpoints"`
	Ports       []kubeEndpointPort `json:"ports"`

	sourcePaths
}

type kubeEndpoint struct {
	Addresses  []string       `json:"addresses"`
	Conditions kubeConditions `json:"conditions,omitzero"`
	Hostname   *string        `json:"hostname,omitempty"`
	NodeName   *string        `json:"nodeName,omitempty"`
	Zone       *string        `json:"zone,omitempty"`
	TargetRef  *kubeReference `json:"targetRef,omitempty"`
	Hints      *kubeHints     `json:"hints,omitempty"`

	DeprecatedTopology unread `json:"deprecatedTopology,omitempty"`
}

type kubeConditions struct {
	Ready       *bool `json:"ready,omitempty"`
	Serving     *bool `json:"serving,omitempty"`
	Terminating *bool `json:"terminating,omitempty"`
}

type kubeReference struct {
	Kind      string `json:"kind,omitempty"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name,omitempty"`

	UID             unread `json:"uid,omitempty"`
	APIVersion      unread `json:"apiVersion,omitempty"`
	ResourceVersion unread `json:"resourceVersion,omitempty"`
	FieldPath       unread `json:"fieldPath,omitempty"`
}

type kubeHints struct {
	ForZones []kubeName `json:"forZones,omitempty"`
	ForNodes []kubeName `json:"forNodes,omitempty"`
}

type kubeName struct {
	Name string `json:"name"`
}

type kubeEndpointPort struct {
	Name        *string `json:"name,omitempty"`
	Protocol    *string `json:"protocol,omitempty"`
	Port        *int32  `json:"port,omitempty"`
	AppProtocol *string `json:"appProtocol,omitempty"`
}

type kubePod struct {
	manifest.TypeMeta
	Metadata manifest.Meta `json:"metadata"`
	Spec     kubePodSpec   `json:"spec"`
	Status   kubePodStatus `json:"status,omitzero"`

	sourcePaths // of the named ports
}

type kubePodSpec struct {
	NodeName       string          `json:"nodeName,omitempty"`
	HostNetwork    bool            `json:"hostNetwork,omitempty"`
	Hostname       string          `json:"hostname,omitempty"`
	Subdomain      string          `json:"subdomain,omitempty"`
	InitContainers []kubeContainer `json:"initContainers,omitempty"`
	Containers     []kubeContainer `json:"containers"`

	Volumes      unread `json:"volumes,omitempty"`
	NodeSelector unread `json:"nodeSelector,omitempty"`
	Tolerations  unread `json:"tolerations,omitempty"`
	Priority     unread `json:"priority,omitempty"`
	Overhead     unread `json:"overhead,omitempty"`
	Resources    unread `json:"resources,omitempty"`

	Affinity                  unread `json:"affinity,omitempty"`
	TopologySpreadConstraints unread `json:"topologySpreadConstraints,omitempty"`
	SchedulingGates           unread `json:"schedulingGates,omitempty"`
	ResourceClaims            unread `json:"resourceClaims,omitempty"`
	SchedulingGroup           unread `json:"schedulingGroup,omitempty"`

	manifest.UnreadPodSpec
}

type kubeContainer struct {
	Name          string              `json:"name"`
	Ports         []kubeContainerPort `json:"ports,omitempty"`
	RestartPolicy *string             `json:"restartPolicy,omitempty"`

	Resources unread `json:"resources,omitempty"`

	manifest.UnreadContainer
}

type kubeContainerPort struct {
	Name          string `json:"name,omitempty"`
	ContainerPort int32  `json:"containerPort"`
	Protocol      string `json:"protocol,omitempty"`

	HostPort unread `json:"hostPort,omitempty"`
	HostIP   unread `json:"hostIP,omitempty"`
}

type kubePodStatus struct {
	Phase      string             `json:"phase,omitempty"`
	Conditions []kubePodCondition `json:"conditions,omitempty"`
	PodIP      string             `json:"podIP,omitempty"`
	PodIPs     []kubePodIP        `json:"podIPs,omitempty"`

	manifest.UnreadPodStatus
}

type kubePodCondition struct {
	Type   string `json:"type"`
	Status string `json:"status"`

	ObservedGeneration unread `json:"observedGeneration,omitempty"`
	LastProbeTime      unread `json:"lastProbeTime,omitempty"`
	LastTransitionTime unread `json:"lastTransitionTime,omitempty"`
	Reason             unread `json:"reason,omitempty"`
	Message            unread `json:"message,omitempty"`
}

type kubePodIP struct {
	IP string `json:"ip"`
}

type kubeNode struct {
	manifest.TypeMeta
	Metadata manifest.Meta  `json:"metadata"`
	Spec     kubeNodeSpec   `json:"spec,omitzero"`
	Status   kubeNodeStatus `json:"status,omitzero"`

	sourcePaths // of the addresses
}

type kubeNodeSpec struct {
	Unschedulable unread `json:"unschedulable,omitempty"`
	Taints        unread `json:"taints,omitempty"`

	manifest.UnreadNodeSpec
}

type kubeNodeStatus struct {
	Addresses []kubeNodeAddress `json:"addresses,omitempty"`

	Capacity    unread `json:"capacity,omitempty"`
	Allocatable unread `json:"allocatable,omitempty"`

	manifest.UnreadNodeStatus
}

type kubeNodeAddress struct {
	Type    string `json:"type"`
	Address string `json:"address"`
}

type kubeNamespace struct {
	manifest.TypeMeta
	Metadata manifest.Meta       `json:"metadata"`
	Spec     kubeNamespaceSpec   `json:"spec,omitzero"`
	Status   kubeNamespaceStatus `json:"status,omitzero"`

	sourcePaths
}

type kubeNamespaceSpec struct {
	Finalizers unread `json:"finalizers,omitempty"`
}

type kubeNamespaceStatus struct {
	Phase      unread `json:"phase,omitempty"`
	Conditions unread `json:"conditions,omitempty"`
}
