package scheduler

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// maxAmount is the largest amount of a resource that a node can have or a pod can request.
const maxAmount = 1 << 60

// The paths by which faults name the fields of a Pod.
const (
	pathNodeAffinity    = "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms"
	pathPreferNodes     = "spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution"
	pathPodAffinity     = "spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution"
	pathPodAntiAffinity = "spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution"
	pathPreferPods      = "spec.affinity.podAffinity.preferredDuringSchedulingIgnoredDuringExecution"
	pathSpread          = "spec.topologySpreadConstraints"
	pathHostPorts       = "spec.containers[*].ports"
	pathGates           = "spec.schedulingGates"
	pathTolerations     = "spec.tolerations"
	pathGang            = "spec.schedulingGroup.podGroupName"
	pathNominated       = "status.nominatedNodeName"
	pathReplaces        = "metadata.annotations[" + annotationReplaces + "]"
	pathOwners          = "metadata.ownerReferences"
)

func elementPath(list string, i int) string { return list + "[" + strconv.Itoa(i) + "]" }

// validator adds the scheduler's checks to the shared collector of field errors.
type validator struct{ validation.FieldErrors }

func newValidator(object string) validator { return validator{validation.FieldErrors{Object: object}} }

// decodingError joins the faults found while decoding a manifest. It returns nil if there are none.
func decodingError(object string, faults []manifest.Fault) error {
	return (&validation.FieldErrors{Object: object, Faults: faults}).Err()
}

// checkNameSyntax applies one of package manifest's naming rules.
func (c *validator) checkNameSyntax(path, name string, rule func(string) string) {
	if why := rule(name); why != "" {
		c.Addf(path, "%q: %s", name, why)
	}
}

func (c *validator) checkLabelSyntax(path string, labels clusterparts.Labels) {
	if err := labels.Validate(); err != nil {
		c.Add(path, err.Error())
	}
}

func (c *validator) checkResources(path string, r Resources) {
	for _, name := range keysInOrder(r) {
		if v := r[name]; v < 0 || v > maxAmount {
			c.Addf(path+"["+name+"]", "%d is not between 0 and 2^60", v)
		}
		if name == "" {
			c.Add(path, "a resource without a name")
		}
	}
}

func (c *validator) checkByteSize(path string, n int64) {
	if n < 0 {
		c.Addf(path, "%d is less than 0", n)
	}
}

func (c *validator) checkIntRange(path string, n, low, high int64) {
	if n < low || n > high {
		c.Addf(path, "%d is not between %d and %d", n, low, high)
	}
}

func (c *validator) checkDurationRange(path string, d, low, high time.Duration) {
	if d < low || d > high {
		c.Addf(path, "%v is not between %v and %v", d, low, high)
	}
}

// Validate returns a [*clusterparts.FieldError] for each invalid field, joined. The name must be a DNS subdomain, as in
// clusterparts.Node.
func (n Node) Validate() error {
	c := n.findFaults()
	return c.Err()
}

func (n *Node) findFaults() validator {
	c := newValidator("Node " + n.Name)
	c.checkNameSyntax("metadata.name", n.Name, manifest.DNSSubdomain)
	c.checkResources("status.allocatable", n.Allocatable)

	for i, t := range n.Taints {
		path := fmt.Sprintf("spec.taints[%d]", i)
		if t.Key == "" {
			c.Add(path+".key", "required")
		}
		if !t.Effect.isKnown() {
			c.Addf(path+".effect", "%q is not NoSchedule, PreferNoSchedule or NoExecute", t.Effect)
		}
		if slices.ContainsFunc(n.Taints[:i], t.sameKeyAndEffect) {
			c.AddAs(manifest.Duplicate, path, "%s with effect %s is a duplicate", t.Key, t.Effect)
		}
	}

	c.checkLabelSyntax("metadata.labels", n.Labels)
	return c
}

// Validate returns a [*clusterparts.FieldError] for each invalid field, joined. Pod and node names must be DNS
// subdomains and the namespace a DNS label, as in clusterparts.Pod.
func (p Pod) Validate() error {
	c := p.findFaults()
	return c.Err()
}

func (p *Pod) findFaults() validator {
	c := newValidator("Pod " + p.Key())
	c.checkNameSyntax("metadata.namespace", p.Namespace, manifest.DNSLabel)
	c.checkNameSyntax("metadata.name", p.Name, manifest.DNSSubdomain)
	if p.Node != "" {
		c.checkNameSyntax("spec.nodeName", p.Node, manifest.DNSSubdomain)
	}
	if p.Gang != "" {
		c.checkNameSyntax(pathGang, p.Gang, manifest.DNSSubdomain)
	}

	if p.DaemonSet != "" {
		c.checkNameSyntax(pathOwners, p.DaemonSet, manifest.DNSSubdomain)
	}
	if p.Nominated != "" {
		c.checkNameSyntax(pathNominated, p.Nominated, manifest.DNSSubdomain)
	}

	for i, name := range p.Replaces {
		c.checkNameSyntax(elementPath(pathReplaces, i), name, manifest.DNSSubdomain)
	}

	c.checkResources("spec.containers[*].resources.requests", p.Requests)
	for i, t := range p.Tolerations {
		c.checkToleration(elementPath(pathTolerations, i), t)
	}

	c.checkLabelSyntax("metadata.labels", p.Labels)
	c.checkLabelSyntax("spec.nodeSelector", p.NodeSelector)
	c.checkConstraints(p)
	if s := p.Share; s != (Share{}) && (s.Resource == "" || s.Resource == ResourcePods ||
		s.Milli < 1 || s.Milli >= engine.WholeDevice || s.Device < 0 || s.Device > 0 && p.Node == "") {
		c.Addf("spec.containers[*].resources.requests["+s.Resource+"]",
			"%d thousandths of device %d is not a valid share", s.Milli, s.Device)
	}

	if _, asked := p.Requests[ResourcePods]; asked {
		c.Add("spec.containers[*].resources.requests[pods]", "cannot be requested: every pod uses exactly one")
	}

	return c
}

func (c *validator) checkToleration(path string, t Toleration) {
	switch t.Operator {
	case "", OpEqual:
	case OpExists:
		if t.Value != "" {
			c.Add(path+".value", "must be empty with Exists")
		}
	case OpLessThan, OpGreaterThan:
		if _, ok := parseTaintNumber(t.Value); !ok {
			c.Addf(path+".value", "%q is not a 64-bit integer without leading zeros", t.Value)
		}
	default:
		c.Addf(path+".operator", "%q is not Equal, Exists, Lt or Gt", t.Operator)
	}

	if t.Operator != OpExists && t.Key == "" {
		c.Add(path+".operator", "must be Exists where key is empty")
	}
	if t.Effect != "" && !t.Effect.isKnown() {
		c.Addf(path+".effect", "%q is not NoSchedule, PreferNoSchedule or NoExecute", t.Effect)
	}
}

func (c *validator) checkConstraints(p *Pod) {
	for i, t := range p.NodeAffinity {
		c.checkNodeTerm(elementPath(pathNodeAffinity, i), t)
	}

	for i, t := range p.PreferNodes {
		path := elementPath(pathPreferNodes, i)
		c.checkIntRange(path+".weight", int64(t.Weight), 1, 100)
		c.checkNodeTerm(path+".preference", t.Term)
	}

	for i, t := range p.PodAffinity {
		c.checkPodTerm(elementPath(pathPodAffinity, i), t)
	}

	for i, t := range p.PodAntiAffinity {
		c.checkPodTerm(elementPath(pathPodAntiAffinity, i), t)
	}

	for i, t := range p.PreferPods {
		path := elementPath(pathPreferPods, i)
		if t.Weight == 0 || t.Weight < -100 || t.Weight > 100 {
			c.Addf(path+".weight", "%d is not between 1 and 100, or -100 and -1", t.Weight)
		}
		c.checkPodTerm(path+".podAffinityTerm", t.Term)
	}

	for i, t := range p.Spread {
		path := elementPath(pathSpread, i)
		if t.MaxSkew < 1 {
			c.Addf(path+".maxSkew", "%d is less than 1", t.MaxSkew)
		}
		if t.MinDomains < 0 || t.MinDomains > 0 && t.Soft {
			c.Addf(path+".minDomains", "%d: must be positive, and is allowed only with DoNotSchedule", t.MinDomains)
		}

		c.checkLabelKey(path+".topologyKey", t.TopologyKey)
		if slices.ContainsFunc(p.Spread[:i], func(o Spread) bool {
			return o.TopologyKey == t.TopologyKey && o.Soft == t.Soft
		}) {
			c.Add(path, "another constraint has the same topologyKey and whenUnsatisfiable")
		}
	}

	seen := map[HostPort]bool{}
	for i, h := range p.HostPorts {
		path := elementPath(pathHostPorts, i)
		if h.Port == 0 {
			c.Add(path+".hostPort", "must be between 1 and 65535")
		}

		h = h.withDefaults()
		if h.Protocol != clusterparts.TCP && h.Protocol != clusterparts.UDP && h.Protocol != clusterparts.SCTP {
			c.Addf(path+".protocol", "%q is not TCP, UDP or SCTP", h.Protocol)
		}
		if seen[h] {
			c.AddAs(manifest.Duplicate, path, "%s is a duplicate", h.String())
		}
		seen[h] = true
	}

	for i, g := range p.Gates {
		c.checkNameSyntax(elementPath(pathGates, i)+".name", g, manifest.LabelKey)
	}
}

func (c *validator) checkLabelKey(path, key string) { c.checkNameSyntax(path, key, manifest.LabelKey) }

func (c *validator) checkNodeTerm(path string, t NodeTerm) {
	if _, err := t.compileMatcher(); err != nil {
		c.Add(path+".matchExpressions", err.Error())
	}
	for i, r := range t.Names {
		if r.Key != "metadata.name" || r.Operator != clusterparts.OpIn && r.Operator != clusterparts.OpNotIn ||
			len(r.Values) != 1 {
			c.Add(fmt.Sprintf("%s.matchFields[%d]", path, i), "must be metadata.name, In or NotIn one value")
		}
	}
}

func (c *validator) checkPodTerm(path string, t PodTerm) {
	c.checkLabelKey(path+".topologyKey", t.TopologyKey)
	for i, ns := range t.Namespaces {
		c.checkNameSyntax(fmt.Sprintf("%s.namespaces[%d]", path, i), ns, manifest.DNSLabel)
	}
}
