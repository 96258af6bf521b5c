// Package kube mirrors the Kubernetes 1.37 API structs that the scheduler decodes. Each struct gives types to the
// fields that the scheduler uses. The others are unread, or in an embedded struct that is shared with the root package.
// The package also parses quantities, computes effective requests and matches node selector terms.
package kube

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	shared "github.com/clusterparts/clusterparts/internal/kube"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

type unread = manifest.Unread

type Node struct {
	manifest.TypeMeta
	Metadata manifest.Meta `json:"metadata"`
	Spec     NodeSpec      `json:"spec,omitzero"`
	Status   NodeStatus    `json:"status,omitzero"`
}

type NodeSpec struct {
	shared.NodeSpec
	Unschedulable bool    `json:"unschedulable,omitempty"`
	Taints        []Taint `json:"taints,omitempty"`
}

type Taint struct {
	Key    string `json:"key"`
	Value  string `json:"value,omitempty"`
	Effect string `json:"effect"`

	TimeAdded time.Time `json:"timeAdded,omitzero"`
}

type NodeStatus struct {
	shared.NodeStatus
	Capacity    Quantities `json:"capacity,omitempty"`
	Allocatable Quantities `json:"allocatable,omitempty"`
}

type Pod struct {
	manifest.TypeMeta
	Metadata manifest.Meta `json:"metadata"`
	Spec     PodSpec       `json:"spec"`
	Status   PodStatus     `json:"status,omitzero"`
}

type PodSpec struct {
	shared.PodSpec
	NodeSelector   map[string]string `json:"nodeSelector,omitempty"`
	InitContainers []Container       `json:"initContainers,omitempty"`
	Containers     []Container       `json:"containers"`
	Tolerations    []Toleration      `json:"tolerations,omitempty"`
	Priority       *int32            `json:"priority,omitempty"`
	Overhead       Quantities        `json:"overhead,omitempty"`
	Resources      Resources         `json:"resources,omitzero"`

	PreemptionPolicy string `json:"preemptionPolicy,omitempty"`
	SchedulerName    string `json:"schedulerName,omitempty"`

	Volumes []Volume `json:"volumes,omitempty"`

	Affinity                  *Affinity        `json:"affinity,omitempty"`
	TopologySpreadConstraints []Spread         `json:"topologySpreadConstraints,omitempty"`
	SchedulingGates           []SchedulingGate `json:"schedulingGates,omitempty"`

	SchedulingGroup *SchedulingGroup `json:"schedulingGroup,omitempty"`
}

type Toleration struct {
	Key               string `json:"key,omitempty"`
	Operator          string `json:"operator,omitempty"`
	Value             string `json:"value,omitempty"`
	Effect            string `json:"effect,omitempty"`
	TolerationSeconds *int64 `json:"tolerationSeconds,omitempty"`
}

type Container struct {
	shared.Container
	Resources Resources       `json:"resources,omitzero"`
	Ports     []ContainerPort `json:"ports,omitempty"`
}

type ContainerPort struct {
	shared.ContainerPort
	Port     uint16 `json:"containerPort"`
	HostPort uint16 `json:"hostPort,omitempty"`
	HostIP   string `json:"hostIP,omitempty"`
	Protocol string `json:"protocol,omitempty"`
}

type Resources struct {
	Requests Quantities `json:"requests,omitempty"`
	Limits   Quantities `json:"limits,omitempty"`

	Claims unread `json:"claims,omitempty"`
}

type PodStatus struct {
	shared.PodStatus
	StartTime         time.Time `json:"startTime,omitzero"`
	NominatedNodeName string    `json:"nominatedNodeName,omitempty"`
}

type Affinity struct {
	NodeAffinity    *NodeAffinity `json:"nodeAffinity,omitempty"`
	PodAffinity     *PodAffinity  `json:"podAffinity,omitempty"`
	PodAntiAffinity *PodAffinity  `json:"podAntiAffinity,omitempty"`
}

type NodeAffinity struct {
	Required  *NodeTerms       `json:"requiredDuringSchedulingIgnoredDuringExecution,omitempty"`
	Preferred []PreferredNodes `json:"preferredDuringSchedulingIgnoredDuringExecution,omitempty"`
}

type NodeTerms struct {
	NodeSelectorTerms []NodeTerm `json:"nodeSelectorTerms"`
}

type PreferredNodes struct {
	Weight     int32    `json:"weight"`
	Preference NodeTerm `json:"preference"`
}

type NodeTerm struct {
	Labels []clusterparts.Requirement `json:"matchExpressions,omitempty"`
	Names  []clusterparts.Requirement `json:"matchFields,omitempty"`
}

type PodAffinity struct {
	Required  []PodTerm       `json:"requiredDuringSchedulingIgnoredDuringExecution,omitempty"`
	Preferred []PreferredPods `json:"preferredDuringSchedulingIgnoredDuringExecution,omitempty"`
}

type PreferredPods struct {
	Weight          int32   `json:"weight"`
	PodAffinityTerm PodTerm `json:"podAffinityTerm"`
}

type PodTerm struct {
	LabelSelector     *clusterparts.Selector `json:"labelSelector,omitempty"`
	Namespaces        []string               `json:"namespaces,omitempty"`
	TopologyKey       string                 `json:"topologyKey"`
	NamespaceSelector *clusterparts.Selector `json:"namespaceSelector,omitempty"`
	MatchLabelKeys    []string               `json:"matchLabelKeys,omitempty"`
	MismatchLabelKeys []string               `json:"mismatchLabelKeys,omitempty"`
}

type Spread struct {
	MaxSkew            int32                  `json:"maxSkew"`
	TopologyKey        string                 `json:"topologyKey"`
	WhenUnsatisfiable  string                 `json:"whenUnsatisfiable"`
	LabelSelector      *clusterparts.Selector `json:"labelSelector,omitempty"`
	MinDomains         *int32                 `json:"minDomains,omitempty"`
	NodeAffinityPolicy string                 `json:"nodeAffinityPolicy,omitempty"`
	NodeTaintsPolicy   string                 `json:"nodeTaintsPolicy,omitempty"`
	MatchLabelKeys     []string               `json:"matchLabelKeys,omitempty"`
}

type SchedulingGate struct {
	Name string `json:"name"`
}

// Volume is a pod's volume, by field name. Only the volume types that restrict placement are decoded.
type Volume map[string]json.RawMessage

func (v Volume) inTreeDiskType() string {
	for _, kind := range []string{"gcePersistentDisk", "awsElasticBlockStore", "iscsi", "rbd"} {
		if v[kind] != nil {
			return kind
		}
	}
	return ""
}

// ClaimNames returns the names of the pod's persistent and ephemeral volume claims.
func (s *PodSpec) ClaimNames(pod string, l *[]manifest.Fault) (names []string) {
	for i, v := range s.Volumes {
		var claim struct{ ClaimName string }
		var name string
		switch {
		case v["persistentVolumeClaim"] != nil && json.Unmarshal(v["persistentVolumeClaim"], &claim) == nil:
			names = append(names, claim.ClaimName)
		case v["ephemeral"] != nil && json.Unmarshal(v["name"], &name) == nil:
			names = append(names, pod+"-"+name) // the name that Kubernetes generates
		case v["persistentVolumeClaim"] != nil || v["ephemeral"] != nil:
			*l = append(*l, manifest.Fault{
				Path:   fmt.Sprintf("spec.volumes[%d]", i),
				Reason: "the name of its claim cannot be read",
			})
		}
	}

	return names
}

// SetClaims adds one volume for each claim.
func (s *PodSpec) SetClaims(names []string) {
	for i, name := range names {
		claim, _ := json.Marshal(map[string]string{"claimName": name}) // plain fields
		s.Volumes = append(s.Volumes, Volume{
			"name":                  fmt.Appendf(nil, `"claim-%d"`, i),
			"persistentVolumeClaim": claim,
		})
	}
}

// UnreadConstraints returns the paths of the scheduling constraints that are set but not supported.
func (s *PodSpec) UnreadConstraints() []string {
	var l []string
	if isFieldSet(s.ResourceClaims) {
		l = append(l, "spec.resourceClaims")
	}
	if s.Priority == nil && isFieldSet(s.PriorityClassName) { // no API server has resolved it
		l = append(l, "spec.priorityClassName")
	}

	for i, v := range s.Volumes {
		if kind := v.inTreeDiskType(); kind != "" {
			l = append(l, fmt.Sprintf("spec.volumes[%d].%s", i, kind))
		}
	}

	return l
}

func isFieldSet(raw unread) bool {
	return !slices.Contains([]string{"", "null", "{}", "[]", `""`}, string(raw))
}

// SchedulingGroup names a pod's gang.
type SchedulingGroup struct {
	PodGroupName string `json:"podGroupName,omitempty"`
}

// Budget is a PodDisruptionBudget of policy/v1.
type Budget struct {
	manifest.TypeMeta
	Metadata manifest.Meta `json:"metadata"`
	Spec     BudgetSpec    `json:"spec,omitzero"`
	Status   BudgetStatus  `json:"status,omitzero"`
}

// BudgetSpec is a PodDisruptionBudgetSpec.
type BudgetSpec struct {
	Selector *clusterparts.Selector `json:"selector,omitempty"`

	MinAvailable               unread `json:"minAvailable,omitempty"`
	MaxUnavailable             unread `json:"maxUnavailable,omitempty"`
	UnhealthyPodEvictionPolicy unread `json:"unhealthyPodEvictionPolicy,omitempty"`
}

// BudgetStatus is a PodDisruptionBudgetStatus.
type BudgetStatus struct {
	DisruptionsAllowed int32                `json:"disruptionsAllowed"`
	DisruptedPods      map[string]time.Time `json:"disruptedPods,omitempty"`

	ObservedGeneration unread `json:"observedGeneration,omitempty"`
	CurrentHealthy     unread `json:"currentHealthy,omitempty"`
	DesiredHealthy     unread `json:"desiredHealthy,omitempty"`
	ExpectedPods       unread `json:"expectedPods,omitempty"`
	Conditions         unread `json:"conditions,omitempty"`
}
