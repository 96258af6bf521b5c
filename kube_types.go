package clusterparts

import (
	"github.com/clusterparts/clusterparts/internal/kube"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

// The structs below mirror those of v1 and discovery.k8s.io/v1 in Kubernetes 1.37, with all their fields: first the
// fields that this package uses, then the others as Unread. The other fields of a pod and a node are in package kube.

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
	kube.PodSpec
	Hostname       string          `json:"hostname,omitempty"`
	Subdomain      string          `json:"subdomain,omitempty"`
	InitContainers []kubeContainer `json:"initContainers,omitempty"`
	Containers     []kubeContainer `json:"containers"`
}

type kubeContainer struct {
	kube.Container
	Ports []kubeContainerPort `json:"ports,omitempty"`
}

type kubeContainerPort struct {
	kube.ContainerPort
	Name     string `json:"name,omitempty"`
	Port     int32  `json:"containerPort"`
	Protocol string `json:"protocol,omitempty"`
}

type kubePodStatus struct {
	kube.PodStatus
	Conditions []kubePodCondition `json:"conditions,omitempty"`
	PodIP      string             `json:"podIP,omitempty"`
	PodIPs     []kubePodIP        `json:"podIPs,omitempty"`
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
	Spec     kube.NodeSpec  `json:"spec,omitzero"`
	Status   kubeNodeStatus `json:"status,omitzero"`

	sourcePaths // of the addresses
}

type kubeNodeStatus struct {
	kube.NodeStatus
	Addresses []kubeNodeAddress `json:"addresses,omitempty"`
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
