package kube

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Status is the status of one object. Its JSON form is the status of that kind in Kubernetes, so only the fields of the
// kind are set. Parents and Ancestors hold only the entries of this controller: a program that writes them to an API
// server must keep the entries of other controllers. A Status is immutable, including everything that it points to.
type Status struct {
	Kind      string `json:"-"`
	Namespace string `json:"-"`
	Name      string `json:"-"`

	// Conditions are set for a GatewayClass, a Gateway and a ListenerSet.
	Conditions           Conditions         `json:"conditions,omitempty"`
	SupportedFeatures    []SupportedFeature `json:"supportedFeatures,omitempty"`    // GatewayClass
	Addresses            []Address          `json:"addresses,omitempty"`            // Gateway
	AttachedListenerSets *int               `json:"attachedListenerSets,omitempty"` // Gateway
	Listeners            []ListenerStatus   `json:"listeners,omitempty"`            // Gateway, ListenerSet
	Parents              []ParentStatus     `json:"parents,omitzero"`               // routes
	Ancestors            []AncestorStatus   `json:"ancestors,omitzero"`             // BackendTLSPolicy
	LoadBalancer         *LoadBalancer      `json:"loadBalancer,omitempty"`         // Ingress
}

// Key returns the key of the object.
func (s Status) Key() string { return Key(s.Kind, s.Namespace, s.Name) }

// Condition is Kubernetes' condition. Types and reasons are those of the Gateway API.
type Condition struct {
	Type    string `json:"type"`   // "Accepted", "Programmed", "ResolvedRefs", ...
	Status  string `json:"status"` // "True" or "False"
	Reason  string `json:"reason"`
	Message string `json:"message"`
	// ObservedGeneration is the metadata.generation of the value that is served.
	ObservedGeneration int64     `json:"observedGeneration,omitempty"`
	LastTransitionTime time.Time `json:"lastTransitionTime"`
}

// Conditions has at most one condition of each type.
type Conditions []Condition

// Find returns the condition of a type, or the zero value.
func (cs Conditions) Find(conditionType string) Condition {
	if i := slices.IndexFunc(cs, func(c Condition) bool { return c.Type == conditionType }); i >= 0 {
		return cs[i]
	}
	return Condition{}
}

// SupportedFeature is a feature of the Gateway API, by its name in the conformance suite.
type SupportedFeature struct {
	Name string `json:"name"`
}

// Address is where clients reach a Gateway.
type Address struct {
	Type  string `json:"type"` // "IPAddress" or "Hostname"
	Value string `json:"value"`
}

// ListenerStatus is the status of one listener of a Gateway or ListenerSet.
type ListenerStatus struct {
	Name           string      `json:"name"`
	SupportedKinds []GroupKind `json:"supportedKinds"`
	AttachedRoutes int         `json:"attachedRoutes"`
	Conditions     Conditions  `json:"conditions"`
}

// GroupKind is a kind of route.
type GroupKind struct {
	Group string `json:"group"`
	Kind  string `json:"kind"`
}

// ParentRef names a Gateway or ListenerSet in the words of the route.
type ParentRef struct {
	Group       string `json:"group"`
	Kind        string `json:"kind"`
	Namespace   string `json:"namespace,omitempty"` // empty: the route's
	Name        string `json:"name"`
	SectionName string `json:"sectionName,omitempty"`
	Port        uint16 `json:"port,omitempty"`
}

// ParentStatus is the status of a route with regard to one of its parents.
type ParentStatus struct {
	ParentRef      ParentRef  `json:"parentRef"`
	ControllerName string     `json:"controllerName"`
	Conditions     Conditions `json:"conditions"`
}

// AncestorStatus is the status of a policy with regard to a Gateway whose routes lead to its target.
type AncestorStatus struct {
	AncestorRef    ParentRef  `json:"ancestorRef"`
	ControllerName string     `json:"controllerName"`
	Conditions     Conditions `json:"conditions"`
}

// LoadBalancer lists where clients reach an Ingress.
type LoadBalancer struct {
	Ingress []LoadBalancerIngress `json:"ingress,omitempty"`
}

// LoadBalancerIngress has either an address or a name.
type LoadBalancerIngress struct {
	IP       string `json:"ip,omitempty"`
	Hostname string `json:"hostname,omitempty"`
}

const (
	conditionAccepted     = "Accepted"
	conditionProgrammed   = "Programmed"
	conditionResolvedRefs = "ResolvedRefs"

	conditionPartiallyInvalid = "PartiallyInvalid"
)

// problem is why a condition is not as it should be. Nil means that all is well.
type problem struct{ reason, message string }

// maxMessage is in bytes, and well within the API server's limit.
const maxMessage = 4096

func problemf(reason, format string, args ...any) *problem {
	message := fmt.Sprintf(format, args...)
	if len(message) > maxMessage {
		message = strings.ToValidUTF8(message[:maxMessage], "") + "..."
	}
	return &problem{reason, message}
}

// newCondition returns a condition that is true unless there is a problem.
func (t *translator) newCondition(o *object, conditionType string, p *problem) Condition {
	c := Condition{Type: conditionType, Status: "True", Reason: conditionType, ObservedGeneration: o.generation,
		LastTransitionTime: t.now}
	if p != nil {
		c.Status, c.Reason, c.Message = "False", p.reason, p.message
	}
	return c
}

// newTrueCondition returns a condition that is true with a problem as its reason.
func (t *translator) newTrueCondition(o *object, conditionType string, p *problem) Condition {
	c := t.newCondition(o, conditionType, p)
	c.Status = "True"
	return c
}

func (t *translator) setStatus(o *object, s Status) {
	s.Kind, s.Namespace, s.Name = o.kind, o.namespace, o.name
	t.result.Statuses[o.key] = s
}

// keepTransitionTimes gives each condition that has not flipped the time that it had before.
func (s *Status) keepTransitionTimes(before Status) {
	s.Conditions.keepTimesOf(before.Conditions)
	keepEntryTimes(s.Listeners, before.Listeners, func(l *ListenerStatus) (string, Conditions) {
		return l.Name, l.Conditions
	})

	keepEntryTimes(s.Parents, before.Parents, func(p *ParentStatus) (ParentRef, Conditions) {
		return p.ParentRef, p.Conditions
	})

	keepEntryTimes(s.Ancestors, before.Ancestors, func(a *AncestorStatus) (ParentRef, Conditions) {
		return a.AncestorRef, a.Conditions
	})
}

func keepEntryTimes[E any, K comparable](entries, before []E, split func(*E) (K, Conditions)) {
	for i := range entries {
		key, conditions := split(&entries[i])
		for j := range before {
			if oldKey, old := split(&before[j]); oldKey == key {
				conditions.keepTimesOf(old)
			}
		}
	}
}

func (cs Conditions) keepTimesOf(before Conditions) {
	for i, c := range cs {
		if old := before.Find(c.Type); old.Status == c.Status {
			cs[i].LastTransitionTime = old.LastTransitionTime
		}
	}
}
