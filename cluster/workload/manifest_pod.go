package workload

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler"
)

// PodFromManifest converts the JSON manifest of a v1 Pod as [FromManifest] converts a template, and also returns the
// paths of the fields that the Pod leaves out. From the output of kubectl get, PodFromManifest drops what the other
// cluster has added: the node, the service account's token and the default tolerations. The error joins a
// *clusterparts.FieldError for each invalid field.
//
// If the result is put into [Pods] again, with the same changes by the caller, a pod that has a node keeps running.
// This holds even if fewer fields of the manifest were read when the pod was stored.
func PodFromManifest(data json.RawMessage) (p Pod, unread []string, err error) {
	p, unread, err = Runtime{}.ReadPod(data)
	if err == nil {
		p.converted = newPodConversion(data, p)
	}
	return p, unread, err
}

// podReading is what the reader makes of a pod's manifest.
type podReading struct {
	pod  Pod
	left leftOut
}

func readPod(data json.RawMessage) (podReading, error) {
	r, err := readPodManifest(data, true)
	if err != nil {
		return fallBackToFirstPod(data, err)
	}
	return r, nil
}

// readPodManifest is readSet for a single pod.
func readPodManifest(data json.RawMessage, whole bool) (podReading, error) {
	r, err := openManifest(data, map[string][]string{"Pod": {"v1"}})
	if err != nil {
		return podReading{}, err
	}

	r.whole = whole
	canonicalizeTemplate(r.root.fields["spec"], "spec")
	spec := r.root.takeObject("spec")
	canonicalizeTemplate(spec.fields["ephemeralContainers"], "container")
	if r.exported {
		dropAdmittedFields(spec)
	}

	delete(r.annotations, "kubectl.kubernetes.io/last-applied-configuration")
	p := Pod{Namespace: r.namespace, Name: r.name, Labels: r.labels}
	if len(r.annotations) > 0 {
		p.Annotations = r.annotations
	}

	reader := podReader{r, &p, ""}
	reader.readOwnName(spec)
	reader.readPodSpec("", spec, nil)

	unread, err := r.finishReading(p.Validate)
	if err != nil {
		return podReading{}, err
	}

	return podReading{p, r.listLeftOut(unread)}, nil
}

// dropAdmittedFields removes what a cluster adds to a pod's spec. Only the ends of lists go, so the other paths stay
// true.
func dropAdmittedFields(spec jsonObject) {
	trimList := func(owner any, name string, isAdded func(map[string]any) bool) {
		fields, _ := owner.(map[string]any)
		for list, _ := fields[name].([]any); len(list) > 0; list = list[:len(list)-1] {
			if last, _ := list[len(list)-1].(map[string]any); !isAdded(last) {
				return
			}
			fields[name] = list[:len(list)-1]
		}
	}

	isToken := func(volume map[string]any) bool {
		name, _ := volume["name"].(string)
		return strings.HasPrefix(name, "kube-api-access-")
	}

	spec.dropFields("nodeName")
	trimList(spec.fields, "volumes", isToken)
	trimList(spec.fields, "tolerations", func(t map[string]any) bool {
		return (t["key"] == "node.kubernetes.io/not-ready" || t["key"] == "node.kubernetes.io/unreachable") &&
			t["tolerationSeconds"] == int64(300)
	})

	for _, list := range []string{"initContainers", "containers"} {
		containers, _ := spec.fields[list].([]any)
		for _, c := range containers {
			trimList(c, "volumeMounts", isToken)
		}
	}
}

// podReader fills in a Pod that has its labels already.
type podReader struct {
	*manifestReader
	pod    *Pod
	prefix string // of the pod's fields in the paths of validation
}

// readPodSpec reads the canonical spec of the pod or template at path. A StatefulSet's claims replace the volumes of
// their names.
func (r podReader) readPodSpec(path string, spec jsonObject, claims []Claim) {
	if r.hasStandIns {
		putPodStandIns(spec.fields)
	}

	spec.markUpToRunner(runnerFieldsOfPod...)
	if spec.fields["shareProcessNamespace"] != false {
		spec.markUpToRunner("shareProcessNamespace")
	}

	p := r.pod
	r.pathsOfConvertedField[strings.TrimSuffix(r.prefix, ".")] = path
	spec.requireFields("containers")
	r.readPlacement(path, spec)
	spec.convertsTo("restartPolicy", r.prefix+"restart")
	if restart := takeOneOf(spec, "restartPolicy", Always, OnFailure, Never); restart != Always {
		p.Restart = restart
	}

	p.Grace = spec.takeTimeLimit("terminationGracePeriodSeconds")
	r.readHostname(spec)

	r.pod.StayOnNode = r.readSwitch(path, AnnotationStayOnNode)
	r.pod.AtMostOne = r.readSwitch(path, AnnotationAtMostOne)
	r.pod.ReapOrphans = r.readSwitch(path, AnnotationReapOrphans)
	r.readAutomount(spec)
	r.readReadinessGates(spec)

	if r.whole {
		r.readSharedFields(spec)
		r.readResolver(spec)
	}

	p.NoServiceLinks = spec.fields["enableServiceLinks"] == false
	for _, name := range []string{"automountServiceAccountToken", "enableServiceLinks", "shareProcessNamespace"} {
		spec.dropIfEqual(name, false)
	}

	r.readContainers(spec, claims)
	r.readChosenHostPorts(path)
	r.readVolumes(spec, claims)
	r.readOwnResources(spec.takeObject("resources"))
	if r.hasStandIns {
		markMissingPorts(p)
	}
}

// readOwnResources reads the resources of the pod as a whole. Their limits also bound the main container, which is all
// that a runner without SharedLimits enforces.
func (r podReader) readOwnResources(resources jsonObject) {
	p := r.pod
	markUnplacedRequests(resources)

	var limits map[string]int64
	r.readLimits(resources, &limits, p.Requests)
	if len(p.Init)+len(p.Containers) > 0 {
		p.SharedLimits = limits
	}

	for name, limit := range limits {
		if p.Limits == nil {
			p.Limits = map[string]int64{}
		}
		p.Limits[name] = min(limit, cmp.Or(p.Limits[name], limit))
	}
}

// readSwitch reads an annotation that is "true" or "false".
func (r podReader) readSwitch(path, annotation string) bool {
	value, set := r.pod.Annotations[annotation]
	if set && value != "true" && value != "false" {
		at := joinPath(path, "metadata.annotations["+annotation+"]")
		// A stored row stays valid.
		r.nearMisses = append(r.nearMisses, manifest.Fault{Path: at, Reason: `must be "true" or "false"`})
	}

	return value == "true"
}

// systemPriorities are those of the priority classes that every Kubernetes cluster has.
var systemPriorities = map[string]int32{"system-cluster-critical": 2_000_000_000, "system-node-critical": 2_000_001_000}

// readSharedFields reads what holds for all containers.
func (r podReader) readSharedFields(spec jsonObject) {
	p := r.pod
	p.HostNetwork = spec.takeBool("hostNetwork")
	p.HostPID = spec.takeBool("hostPID")
	p.SharePID = spec.takeBool("shareProcessNamespace")
	p.RuntimeClass = spec.takeString("runtimeClassName")

	if _, isBool := spec.fields["hostIPC"].(bool); isBool { // a stored row may have any value
		p.HostIPC = spec.takeBool("hostIPC")
	}

	p.ServiceAccount = spec.takeString("serviceAccountName")
	if p.ServiceAccount != "" && spec.fields["automountServiceAccountToken"] != false {
		spec.markUnread("serviceAccountName") // it asks for a token
	}

	if class, _ := spec.fields["priorityClassName"].(string); systemPriorities[class] != 0 {
		p.Priority = systemPriorities[class]
		spec.dropFields("priorityClassName")
	} else if p.Priority != 0 { // an API server has looked the class up
		spec.dropFields("priorityClassName")
	}

	if seconds, _ := spec.fields["activeDeadlineSeconds"].(int64); seconds > 0 { // a stored row may have any value
		p.Deadline = spec.takeTimeLimit("activeDeadlineSeconds")
	}

	if p.Hostname != "" {
		spec.dropFields("hostname")
	}

	r.readNames(spec)
	r.readOS(spec)
	for _, secret := range spec.takeObjects("imagePullSecrets") {
		if name := secret.takeString("name"); manifest.DNSSubdomain(name) == "" {
			// No other can exist, and charts write empty ones.
			p.PullSecrets = append(p.PullSecrets, name)
		}
	}

	for i, alias := range spec.takeObjects("hostAliases") {
		alias.convertsTo("ip", fmt.Sprintf("%shostAliases[%d].ip", r.prefix, i))
		alias.convertsTo("hostnames", fmt.Sprintf("%shostAliases[%d].names", r.prefix, i))
		p.HostAliases = append(p.HostAliases, HostAlias{
			IP:    alias.takeString("ip"),
			Names: alias.takeStrings("hostnames"),
		})
	}
}

// readOS leaves out Linux, which charts ask for by habit: such pods also run as processes on other systems.
func (r podReader) readOS(spec jsonObject) {
	var name string
	read := func(o jsonObject) {
		system := o.takeObject("os")
		system.requireFields("name")
		name = takeOneOf(system, "name", "linux", "windows")
	}

	if spec.readLearntFields(read, "os") && name != "linux" {
		r.pod.OS = name
	}
}

func (r podReader) readResolver(spec jsonObject) {
	resolver := &r.pod.Resolver
	policy := spec.fields["dnsPolicy"]
	resolver.Only = policy == "None"
	resolver.Machine = policy == "Default"
	resolver.Cluster = policy == "ClusterFirstWithHostNet" && r.pod.HostNetwork // otherwise it is the default

	for _, known := range []string{"None", "Default", "ClusterFirstWithHostNet"} {
		spec.dropIfEqual("dnsPolicy", known)
	}
	if resolver.Only || resolver.Cluster {
		spec.markNeedsNamespaces("dnsPolicy")
	}

	spec.convertsTo("dnsConfig", r.prefix+"resolver")
	config := spec.takeObject("dnsConfig")
	if len(config.fields) > 0 {
		spec.markNeedsNamespaces("dnsConfig")
	}

	resolver.Servers = config.takeStrings("nameservers")
	resolver.Search = config.takeStrings("searches")
	for _, option := range config.takeObjects("options") {
		option.requireFields("name")
		resolver.Options = append(resolver.Options,
			strings.TrimSuffix(option.takeString("name")+":"+option.takeString("value"), ":"))
	}
}

// placementFields are the fields of a pod's spec that package scheduler decodes, besides those of the containers.
var placementFields = []string{
	"nodeSelector", "tolerations", "affinity", "topologySpreadConstraints", "priority", "preemptionPolicy",
	"schedulerName",
	"schedulingGates", "schedulingGroup", "overhead",
}

// readPlacement has package scheduler decode the constraints, and the requests and host ports of all containers.
func (r podReader) readPlacement(path string, spec jsonObject) {
	placed := pickFields(spec.fields, "hostNetwork")
	maps.Copy(placed, pickFields(spec.fields, placementFields...))
	r.noteNearMisses(spec.path, spec.fields, placementFields...)
	r.markMissingLabelKeys(spec.path, placed)
	spec.dropFields(placementFields...)

	placed["resources"] = pickFields(spec.fields["resources"], "requests", "limits")
	for _, list := range []string{"containers", "initContainers"} {
		var containers []any
		for _, c := range expectJSON[[]any](r.manifestReader, spec.pathOf(list), spec.fields[list], "a list") {
			picked := pickFields(c, "name", "restartPolicy", "ports", "resources")
			picked["resources"] = pickFields(picked["resources"], "requests", "limits")
			ports, _ := picked["ports"].([]any)
			ports = slices.Clone(ports)
			for i := range ports {
				ports[i] = pickFields(ports[i], "containerPort", "hostPort", "hostIP", "protocol")
			}
			picked["ports"] = ports
			containers = append(containers, picked)
		}

		placed[list] = containers
	}

	meta := map[string]any{"name": "pod"}
	if r.pod.Labels.Validate() == nil { // otherwise they have been reported
		meta["labels"] = r.pod.Labels
	}

	var s scheduler.Pod
	r.decodeKnownFields(path, map[string]any{"metadata": meta, "spec": placed}, s.UnmarshalJSON)

	p := r.pod
	p.Requests = s.Requests
	p.Share = s.Share
	p.Priority = s.Priority
	p.NoPreemption = s.NoPreemption
	p.Profile = s.Profile
	p.Gang = s.Gang
	p.Gates = s.Gates
	p.NodeSelector = s.NodeSelector
	p.Tolerations = s.Tolerations
	p.HostPorts = s.HostPorts
	p.Spread = s.Spread
	p.NodeAffinity = s.NodeAffinity
	p.PodAffinity = s.PodAffinity
	p.PodAntiAffinity = s.PodAntiAffinity
	p.PreferNodes, p.PreferPods = s.PreferNodes, s.PreferPods

	if node := spec.takeString("nodeName"); node != "" {
		r.Check(spec.pathOf("nodeName"), manifest.DNSSubdomain(node))
		if len(p.NodeAffinity) == 0 {
			p.NodeAffinity = []scheduler.NodeTerm{{}}
		}
		for i := range p.NodeAffinity {
			pin := clusterparts.Requirement{Key: "metadata.name", Operator: clusterparts.OpIn, Values: []string{node}}
			p.NodeAffinity[i].Names = append(p.NodeAffinity[i].Names, pin)
		}
	}
}

// markMissingLabelKeys finds the keys of matchLabelKeys and mismatchLabelKeys that narrow no selector, since the
// template has no such label. In Kubernetes its controller may add one, such as pod-template-hash.
func (r podReader) markMissingLabelKeys(path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for name, field := range value {
			r.markMissingLabelKeys(joinPath(path, name), field)
		}
	case []any:
		hasKeys := strings.HasSuffix(path, ".matchLabelKeys") || strings.HasSuffix(path, ".mismatchLabelKeys")
		for i, element := range value {
			at := fmt.Sprintf("%s[%d]", path, i)
			key, _ := element.(string)
			if _, labeled := r.pod.Labels[key]; hasKeys && !labeled {
				r.unread = append(r.unread, at)
			}
			r.markMissingLabelKeys(at, element)
		}
	}
}

// pickFields returns a new object with some fields of another.
func pickFields(object any, names ...string) map[string]any {
	fields, _ := object.(map[string]any)
	picked := map[string]any{}
	for _, name := range names {
		if fields[name] != nil {
			picked[name] = fields[name]
		}
	}
	return picked
}
