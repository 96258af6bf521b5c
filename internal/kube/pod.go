// Package kube declares the fields of Kubernetes 1.37's Pod and Node, once for the root package and the scheduler.
//
// A field has its type here if both read it. The others accept any value: a reader embeds the struct, and declares
// again, with its type, each further field that it reads. So no reader refuses an object, or spends time, on a field
// that only the other uses.
package kube

import "github.com/clusterparts/clusterparts/internal/manifest"

type unread = manifest.Unread

// PodSpec is the spec of a pod.
type PodSpec struct {
	NodeName    string `json:"nodeName,omitempty"`
	HostNetwork bool   `json:"hostNetwork,omitempty"`

	Containers                    unread `json:"containers,omitempty"`
	InitContainers                unread `json:"initContainers,omitempty"`
	Hostname                      unread `json:"hostname,omitempty"`
	Subdomain                     unread `json:"subdomain,omitempty"`
	Volumes                       unread `json:"volumes,omitempty"`
	NodeSelector                  unread `json:"nodeSelector,omitempty"`
	Tolerations                   unread `json:"tolerations,omitempty"`
	Priority                      unread `json:"priority,omitempty"`
	Overhead                      unread `json:"overhead,omitempty"`
	Resources                     unread `json:"resources,omitempty"`
	Affinity                      unread `json:"affinity,omitempty"`
	TopologySpreadConstraints     unread `json:"topologySpreadConstraints,omitempty"`
	SchedulingGates               unread `json:"schedulingGates,omitempty"`
	ResourceClaims                unread `json:"resourceClaims,omitempty"`
	SchedulingGroup               unread `json:"schedulingGroup,omitempty"`
	EphemeralContainers           unread `json:"ephemeralContainers,omitempty"`
	RestartPolicy                 unread `json:"restartPolicy,omitempty"`
	TerminationGracePeriodSeconds unread `json:"terminationGracePeriodSeconds,omitempty"`
	ActiveDeadlineSeconds         unread `json:"activeDeadlineSeconds,omitempty"`
	DNSPolicy                     unread `json:"dnsPolicy,omitempty"`
	ServiceAccountName            unread `json:"serviceAccountName,omitempty"`
	ServiceAccount                unread `json:"serviceAccount,omitempty"`
	AutomountServiceAccountToken  unread `json:"automountServiceAccountToken,omitempty"`
	HostPID                       unread `json:"hostPID,omitempty"`
	HostIPC                       unread `json:"hostIPC,omitempty"`
	ShareProcessNamespace         unread `json:"shareProcessNamespace,omitempty"`
	SecurityContext               unread `json:"securityContext,omitempty"`
	ImagePullSecrets              unread `json:"imagePullSecrets,omitempty"`
	SchedulerName                 unread `json:"schedulerName,omitempty"`
	HostAliases                   unread `json:"hostAliases,omitempty"`
	PriorityClassName             unread `json:"priorityClassName,omitempty"`
	DNSConfig                     unread `json:"dnsConfig,omitempty"`
	ReadinessGates                unread `json:"readinessGates,omitempty"`
	RuntimeClassName              unread `json:"runtimeClassName,omitempty"`
	EnableServiceLinks            unread `json:"enableServiceLinks,omitempty"`
	PreemptionPolicy              unread `json:"preemptionPolicy,omitempty"`
	SetHostnameAsFQDN             unread `json:"setHostnameAsFQDN,omitempty"`
	OS                            unread `json:"os,omitempty"`
	HostUsers                     unread `json:"hostUsers,omitempty"`
	HostnameOverride              unread `json:"hostnameOverride,omitempty"`
	EvictionResponders            unread `json:"evictionResponders,omitempty"`
}

// Container is a container or an init container.
type Container struct {
	Name          string  `json:"name"`
	RestartPolicy *string `json:"restartPolicy,omitempty"`

	Ports                    unread `json:"ports,omitempty"`
	Resources                unread `json:"resources,omitempty"`
	Image                    unread `json:"image,omitempty"`
	Command                  unread `json:"command,omitempty"`
	Args                     unread `json:"args,omitempty"`
	WorkingDir               unread `json:"workingDir,omitempty"`
	EnvFrom                  unread `json:"envFrom,omitempty"`
	Env                      unread `json:"env,omitempty"`
	ResizePolicy             unread `json:"resizePolicy,omitempty"`
	RestartPolicyRules       unread `json:"restartPolicyRules,omitempty"`
	VolumeMounts             unread `json:"volumeMounts,omitempty"`
	VolumeDevices            unread `json:"volumeDevices,omitempty"`
	LivenessProbe            unread `json:"livenessProbe,omitempty"`
	ReadinessProbe           unread `json:"readinessProbe,omitempty"`
	StartupProbe             unread `json:"startupProbe,omitempty"`
	Lifecycle                unread `json:"lifecycle,omitempty"`
	TerminationMessagePath   unread `json:"terminationMessagePath,omitempty"`
	TerminationMessagePolicy unread `json:"terminationMessagePolicy,omitempty"`
	ImagePullPolicy          unread `json:"imagePullPolicy,omitempty"`
	SecurityContext          unread `json:"securityContext,omitempty"`
	Stdin                    unread `json:"stdin,omitempty"`
	StdinOnce                unread `json:"stdinOnce,omitempty"`
	TTY                      unread `json:"tty,omitempty"`
}

// IsSidecar reports whether an init container keeps running beside the others.
func (c *Container) IsSidecar() bool { return c.RestartPolicy != nil && *c.RestartPolicy == "Always" }

// ContainerPort is a port of a container.
type ContainerPort struct {
	Name          unread `json:"name,omitempty"`
	ContainerPort unread `json:"containerPort,omitempty"`
	Protocol      unread `json:"protocol,omitempty"`
	HostPort      unread `json:"hostPort,omitempty"`
	HostIP        unread `json:"hostIP,omitempty"`
}

// PodStatus is the status of a pod.
type PodStatus struct {
	Phase string `json:"phase,omitempty"`

	Conditions                           unread `json:"conditions,omitempty"`
	PodIP                                unread `json:"podIP,omitempty"`
	PodIPs                               unread `json:"podIPs,omitempty"`
	ObservedGeneration                   unread `json:"observedGeneration,omitempty"`
	Message                              unread `json:"message,omitempty"`
	Reason                               unread `json:"reason,omitempty"`
	NominatedNodeName                    unread `json:"nominatedNodeName,omitempty"`
	HostIP                               unread `json:"hostIP,omitempty"`
	HostIPs                              unread `json:"hostIPs,omitempty"`
	StartTime                            unread `json:"startTime,omitempty"`
	InitContainerStatuses                unread `json:"initContainerStatuses,omitempty"`
	ContainerStatuses                    unread `json:"containerStatuses,omitempty"`
	QOSClass                             unread `json:"qosClass,omitempty"`
	EphemeralContainerStatuses           unread `json:"ephemeralContainerStatuses,omitempty"`
	Resize                               unread `json:"resize,omitempty"`
	ResourceClaimStatuses                unread `json:"resourceClaimStatuses,omitempty"`
	ExtendedResourceClaimStatus          unread `json:"extendedResourceClaimStatus,omitempty"`
	AllocatedResources                   unread `json:"allocatedResources,omitempty"`
	Resources                            unread `json:"resources,omitempty"`
	NodeAllocatableResourceClaimStatuses unread `json:"nodeAllocatableResourceClaimStatuses,omitempty"`
	VolumeHealth                         unread `json:"volumeHealth,omitempty"`
}

// Finished reports whether the pod has succeeded or failed.
func (s *PodStatus) Finished() bool { return s.Phase == "Succeeded" || s.Phase == "Failed" }
