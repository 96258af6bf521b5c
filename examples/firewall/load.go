package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/manifests"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// objects is the decoded content of manifests.
type objects struct {
	netpolicy.World
	netpolicy.Objects
	planned  []clusterparts.Pod // pods that Deployments and other workloads would start
	old      bool               // see -old
	skip     bool               // see -skip-unenforced
	skipped  []string           // why objects or fields were left out
	services []manifests.Object // only lint decodes them
	files    map[string]bool    // those that have objects
}

func (c *invocation) newObjects() *objects {
	return &objects{old: c.old, skip: c.skip, files: map[string]bool{}}
}

// unreadFields lists what could not be read of running pods and of nodes, which count all the same.
func (o *objects) unreadFields() (list []fault) {
	add := func(object string, unread []string) {
		for _, text := range unread {
			path, reason, _ := strings.Cut(text, ": ")
			list = append(list, fault{object, path, reason})
		}
	}

	for _, p := range slices.Concat(o.Pods, o.planned) {
		add("Pod "+p.Key(), p.Unread)
	}

	for _, n := range o.Nodes {
		add("Node "+n.Name, n.Unread)
	}

	return list
}

// warnLeftOut names the objects and fields of the input that have no effect.
func (c *invocation) warnLeftOut(o *objects) {
	for _, why := range o.skipped {
		c.warnOnce("left out: %s", why)
	}
	for _, f := range o.unreadFields() {
		c.warnOnce("left out: %s: %s: %s", f.Object, f.Path, f.Reason)
	}
}

// addManifest decodes an object. It ignores kinds that do not matter to policies.
func (o *objects) addManifest(m manifests.Object) error {
	if err := checkKind(m); err != nil {
		if !o.skip {
			return fmt.Errorf("%w; -skip-unenforced leaves it out", err)
		}
		o.skipped = append(o.skipped, err.Error())
		return nil
	}

	switch m.Kind {
	case "Service":
		if m.APIVersion == "v1" {
			o.services = append(o.services, m)
		}
	case "Pod":
		return appendDecoded(m, &o.Pods)
	case "Namespace":
		return appendDecoded(m, &o.Namespaces)
	case "Node":
		return appendDecoded(m, &o.Nodes)
	case "NetworkPolicy", "ClusterNetworkPolicy":
		p := policyManifest{old: o.old, kind: m.Kind, version: m.APIVersion}
		err := m.Decode(&p)
		o.Policies = append(o.Policies, p.Policies...)
		o.ClusterPolicies = append(o.ClusterPolicies, p.ClusterPolicies...)
		return err
	}

	if slices.Contains(workloadKinds, m.Kind) {
		return o.addPodTemplate(m)
	}

	return nil
}

// workloadKinds are kinds that start pods.
var workloadKinds = []string{
	"Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Job", "CronJob",
}

func appendDecoded[T any](m manifests.Object, all *[]T) error {
	var v T
	err := m.Decode(&v)
	if err == nil {
		*all = append(*all, v)
	}
	return err
}

// policyManifest is a policy of either kind.
type policyManifest struct {
	netpolicy.Objects
	old           bool
	kind, version string
}

func (p *policyManifest) UnmarshalJSON(data []byte) (err error) {
	read := netpolicy.Decode
	if p.old {
		read = netpolicy.DecodeOld
	}

	// Wrap it in a typed list, because it may come from one and lack its own apiVersion and kind.
	p.Objects, err = read(
		bytes.NewReader(fmt.Appendf(nil, `{"apiVersion":%q,"kind":%q,"items":[%s]}`, p.version, p.kind+"List", data)),
	)
	if all, ok := err.(interface{ Unwrap() []error }); ok && len(all.Unwrap()) == 1 {
		// Unwrap, so that each fault gets its source position.
		return all.Unwrap()[0]
	}

	return err
}

// addPodTemplate plans a pod from a workload's template.
func (o *objects) addPodTemplate(m manifests.Object) error {
	ignored, err := m.CheckFields()
	if err != nil {
		return err
	}

	for _, path := range ignored {
		o.skipped = append(o.skipped, fmt.Sprintf("%s: %s: %s: unknown field", m.Source, m.Kind, path))
	}

	type meta struct {
		Name      string          `json:"name"`
		Namespace string          `json:"namespace,omitempty"`
		Labels    json.RawMessage `json:"labels,omitempty"`
		Owners    []any           `json:"ownerReferences,omitempty"`
	}

	type template struct {
		APIVersion string          `json:"apiVersion"`
		Kind       string          `json:"kind"`
		Metadata   meta            `json:"metadata"`
		Spec       json.RawMessage `json:"spec,omitempty"`
	}

	var x struct {
		Metadata meta
		Spec     struct {
			Template    template
			JobTemplate struct{ Spec struct{ Template template } }
		}
	}
	if err := m.Decode(&x); err != nil || len(x.Metadata.Owners) > 0 { // an owned workload is covered by its owner
		return err
	}

	t := x.Spec.Template
	if m.Kind == "CronJob" {
		t = x.Spec.JobTemplate.Spec.Template
	}

	t.APIVersion, t.Kind = "v1", "Pod"
	t.Metadata = meta{Name: x.Metadata.Name, Namespace: x.Metadata.Namespace, Labels: t.Metadata.Labels}

	data, err := json.Marshal(t)
	if err != nil {
		return fmt.Errorf("%s: %w", m.Source, err)
	}

	m.Data = data
	return appendDecoded(m, &o.planned)
}

// readObjects reads all manifests. Any fault fails the whole input, because the intent of a broken policy cannot be
// guessed.
func (c *invocation) readObjects(paths ...string) (*objects, error) {
	o := c.newObjects()
	var errs []error
	for m, err := range manifests.All(c.stdin, paths...) {
		if err == nil {
			o.files[fileOf(m)] = true
			err = o.addManifest(m)
		}
		errs = append(errs, err)
	}

	o.Pods = slices.DeleteFunc(o.Pods, func(p clusterparts.Pod) bool { return p.Finished })
	c.warnLeftOut(o)
	return o, errors.Join(errs...)
}

// world is the compiled input.
type world struct {
	policies *netpolicy.Policies
	pods     []clusterparts.Pod
	domains  []string // the domain names that policies allow
	services []manifests.Object
	nodes    []clusterparts.Node
}

// loadWorld loads running and planned pods for queries, with placeholder addresses where necessary.
func (c *invocation) loadWorld(paths ...string) (*world, error) {
	o, err := c.readObjects(paths...)
	if err != nil {
		return nil, err
	}

	o.addPlannedPods()
	var next placeholderAllocator
	for i := range o.Pods {
		if err := next.assignAddress(&o.Pods[i]); err != nil {
			return nil, err
		}
	}

	return c.compileWorld(o)
}

// addPlannedPods adds each planned pod unless a pod with its labels exists.
func (o *objects) addPlannedPods() {
	for _, p := range o.planned {
		if !slices.ContainsFunc(o.Pods, func(q clusterparts.Pod) bool {
			return p.Namespace == q.Namespace && isLabelSubset(p.Labels, q.Labels)
		}) {
			o.Pods = append(o.Pods, p)
		}
	}
	o.planned = nil
}

// isLabelSubset reports whether a is a non-empty subset of b.
func isLabelSubset(a, b clusterparts.Labels) bool {
	for k, v := range a {
		if w, ok := b[k]; !ok || v != w {
			return false
		}
	}
	return len(a) > 0
}

func (c *invocation) compileWorld(o *objects) (*world, error) {
	there := map[string]bool{}
	for _, n := range o.Namespaces {
		there["Namespace "+n.Name] = true
	}

	c.warnMissingNamespaces(there, o.Pods)
	if len(o.Pods) == 0 {
		c.warnOnce("there is no pod among the manifests, so policies select nothing: add what \"kubectl get pods,namespaces -A -o yaml\" says")
	}

	policies, err := netpolicy.New(o.World, o.Objects)
	return &world{policies, o.Pods, o.allowedDomains(), o.services, o.Nodes}, err
}

// warnMissingNamespaces warns once for each namespace that has pods but no manifest.
func (c *invocation) warnMissingNamespaces(there map[string]bool, pods []clusterparts.Pod) {
	for _, p := range pods {
		if !there["Namespace "+p.Namespace] {
			c.warnOnce("Namespace %s is not among the manifests: rules that need its labels only deny", p.Namespace)
		}
	}
}

// placeholderPrefix supplies addresses for pods without one, so that manifests can be checked before they run. It is
// the benchmarking network of RFC 2544, which policies are unlikely to name.
var placeholderPrefix = netip.MustParsePrefix("198.18.0.0/15")

// placeholderAllocator hands out the addresses of placeholderPrefix in order.
type placeholderAllocator struct{ last netip.Addr }

func (a *placeholderAllocator) assignAddress(p *clusterparts.Pod) error {
	if len(p.Addrs) > 0 || p.HostNetwork {
		return nil
	}
	if !a.last.IsValid() {
		a.last = placeholderPrefix.Addr()
	}

	a.last = a.last.Next()
	if !placeholderPrefix.Contains(a.last) {
		return fmt.Errorf("too many pods without an address: %v has no more", placeholderPrefix)
	}

	p.Addrs = []netip.Addr{a.last}
	return nil
}
