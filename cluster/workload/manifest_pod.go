package workload

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler"
)

// PodFromManifest converts the JSON manifest of a v1 Pod as [FromManifest] converts a template, and also returns the paths of the
// fields that the Pod leaves out. From the output of kubectl get it drops what the other cluster has added: the node, the
// service account's token and the default tolerations. The error joins a *clusterparts.FieldError for each invalid field.
func PodFromManifest(data json.RawMessage) (p Pod, unread []string, err error) {
	r, err := openManifest(data, map[string][]string{"Pod": {"v1"}})
	if err != nil {
		return Pod{}, nil, err
	}
	canonicalizeTemplate(r.root.fields["spec"], "spec")
	spec := r.root.takeObject("spec")
	if r.exported {
		dropAdmittedFields(spec)
	}
	delete(r.annotations, "kubectl.kubernetes.io/last-applied-configuration")
	if spec.dropIfEqual("hostname", r.name); !spec.hasField("hostname") {
		spec.convertsTo("subdomain", "service")
		p.Service = spec.takeString("subdomain")
	}
	if p.Namespace, p.Name, p.Labels = r.namespace, r.name, r.labels; len(r.annotations) > 0 {
		p.Annotations = r.annotations
	}
	podReader{r, &p, ""}.readPodSpec("", spec, nil)
	if unread, err = r.finishReading(p.Validate); err != nil {
		return Pod{}, nil, err
	}
	return p, unread, nil
}

// dropAdmittedFields removes what a cluster adds to a pod's spec. Only the ends of lists go, so the other paths stay true.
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
		return (t["key"] == "node.kubernetes.io/not-ready" || t["key"] == "node.kubernetes.io/unreachable") && t["tolerationSeconds"] == int64(300)
	})
	if containers, _ := spec.fields["containers"].([]any); len(containers) > 0 {
		trimList(containers[0], "volumeMounts", isToken)
	}
}

// podReader fills in a Pod that has its labels already.
type podReader struct {
	*manifestReader
	pod    *Pod
	prefix string // of the pod's fields in the paths of validation
}

// readPodSpec reads the canonical spec of the pod or template at path. A StatefulSet's claims replace the volumes of their names.
func (r podReader) readPodSpec(path string, spec jsonObject, claims []Claim) {
	p := r.pod
	r.pathsOfConvertedField[strings.TrimSuffix(r.prefix, ".")] = path
	spec.requireFields("containers")
	r.readPlacement(path, spec)
	spec.convertsTo("restartPolicy", r.prefix+"restart")
	if restart := takeOneOf(spec, "restartPolicy", Always, OnFailure, Never); restart != Always {
		p.Restart = restart
	}
	p.Grace = spec.takeTimeLimit("terminationGracePeriodSeconds")
	r.readSecurity(spec, claims)
	r.readHostname(spec)
	r.readVolumes(spec, claims)
	paths, containers := spec.takeList("containers")
	if len(containers) > 0 {
		r.readContainer(r.openObject(paths[0], containers[0]))
		r.unread = append(r.unread, paths[1:]...)
	}
	r.readLimits(spec.takeObject("resources"))
}

// placementFields are the fields of a pod's spec that package scheduler decodes, besides those of the containers.
var placementFields = []string{
	"nodeSelector", "tolerations", "affinity", "topologySpreadConstraints", "priority", "preemptionPolicy", "schedulerName",
	"schedulingGates", "schedulingGroup", "overhead",
}

// readPlacement has package scheduler decode the constraints, and the requests and host ports of all containers.
func (r podReader) readPlacement(path string, spec jsonObject) {
	placed := pickFields(spec.fields, "hostNetwork")
	maps.Copy(placed, pickFields(spec.fields, placementFields...))
	r.noteNearMisses(spec.path, spec.fields, placementFields...)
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
	p.Requests, p.Share, p.Priority, p.NoPreemption, p.Profile, p.Gang = s.Requests, s.Share, s.Priority, s.NoPreemption, s.Profile, s.Gang
	p.Gates, p.NodeSelector, p.Tolerations, p.HostPorts, p.Spread = s.Gates, s.NodeSelector, s.Tolerations, s.HostPorts, s.Spread
	p.NodeAffinity, p.PodAffinity, p.PodAntiAffinity = s.NodeAffinity, s.PodAffinity, s.PodAntiAffinity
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

func (r podReader) readVolumes(spec jsonObject, replacing []Claim) {
	paths, volumes := spec.takeList("volumes")
	for i, value := range volumes {
		fields := expectJSON[map[string]any](r.manifestReader, paths[i], value, "an object")
		switch {
		case slices.ContainsFunc(replacing, func(c Claim) bool { return fields["name"] == c.Name }):
		case fields["persistentVolumeClaim"] == nil:
			r.noteNearMisses(paths[i], fields, "persistentVolumeClaim")
			r.unread = append(r.unread, paths[i])
		default:
			volume := r.openObject(paths[i], fields)
			volume.dropFields("name")
			claim := volume.takeObject("persistentVolumeClaim")
			claim.convertsTo("claimName", fmt.Sprintf("%sclaims[%d]", r.prefix, len(r.pod.Claims)))
			if name := claim.takeString("claimName"); !slices.Contains(r.pod.Claims, name) {
				r.pod.Claims = append(r.pod.Claims, name)
			}
		}
	}
}

func (r podReader) readContainer(c jsonObject) {
	p := r.pod
	c.requireFields("name")
	r.Check(c.pathOf("name"), manifest.DNSLabel(c.takeString("name")))
	p.Image, p.WorkDir = c.takeString("image"), c.takeString("workingDir")
	command, args := c.takeStrings("command"), c.takeStrings("args")
	if len(command) > 0 {
		p.Command = append(command, args...)
	} else if len(args) > 0 { // they follow the image's entry point, which only a container runtime knows
		c.markUnread("args")
	}
	r.readEnv(c)
	for i, port := range c.takeObjects("ports") {
		port.requireFields("containerPort")
		port.convertsTo("name", fmt.Sprintf("%sports[%d].name", r.prefix, i))
		p.Ports = append(p.Ports, clusterparts.PodPort{
			Name: port.takeString("name"), Port: uint16(port.takeInt("containerPort", 0, 1, math.MaxUint16)),
			Protocol: takeOneOf(port, "protocol", clusterparts.TCP, clusterparts.UDP, clusterparts.SCTP),
		}) // a hostPort stays unread: it leads to the pod only if it equals containerPort, and not in every network mode
	}
	p.Readiness, p.Liveness, p.Startup = r.readProbe(c, "readiness"), r.readProbe(c, "liveness"), r.readProbe(c, "startup")
	p.StopDelay = c.takeObject("lifecycle").takeObject("preStop").takeObject("sleep").takeSeconds("seconds", 0)
	r.readLimits(c.takeObject("resources"))
}

// readLimits raises a limit to the pod's request, which includes those of the other containers.
func (r podReader) readLimits(resources jsonObject) {
	p := r.pod
	requests := expectJSON[map[string]any](r.manifestReader, resources.pathOf("requests"), resources.takeValue("requests"), "an object")
	limits := expectJSON[map[string]any](r.manifestReader, resources.pathOf("limits"), resources.takeValue("limits"), "an object")
	for name, value := range limits {
		limit, err := scheduler.ParseQuantity(name, quantityText(value))
		if err != nil || limit <= 0 || name == p.Share.Resource { // readPlacement has reported what is invalid
			continue
		}
		if request, _ := scheduler.ParseQuantity(name, quantityText(requests[name])); request > limit {
			r.Addf(resources.pathOf("requests["+name+"]"), "is %v; must be at most the limit, %v", requests[name], value)
		}
		if p.Limits == nil {
			p.Limits = map[string]int64{}
		}
		p.Limits[name] = max(limit, p.Requests[name])
	}
}

// fieldVariables are the variables of cluster.Processes, by the field of a pod that they hold.
var fieldVariables = map[string]string{
	"metadata.name": "POD_NAME", "metadata.namespace": "POD_NAMESPACE", "status.podIP": "POD_IP", "spec.nodeName": "NODE_NAME",
}

var variableReference = regexp.MustCompile(`\$\$|\$\([^)]*\)`)

// readEnv resolves the references between the container's variables, since they depend on an order that Pod.Env does not have.
func (r podReader) readEnv(c jsonObject) {
	c.convertsTo("env", r.prefix+"env")
	env, later, replaced, room := map[string]string{}, map[string]bool{}, map[string]bool{}, maxPodBytes
	variables := c.takeObjects("env")
	for _, v := range variables {
		name, _ := v.fields["name"].(string)
		later[name] = true
		replaced[name] = replaced[name] || fieldVariables[fieldPathOf(v.fields["valueFrom"])] != name
	}
	substitute := func(text string) string {
		return variableReference.ReplaceAllStringFunc(text, func(reference string) string {
			name := strings.TrimSuffix(strings.TrimPrefix(reference, "$("), ")")
			value, defined := env[name]
			switch {
			case reference == "$$":
			case defined:
				if room -= len(value); room >= 0 { // each variable can double the size
					return value
				}
			case later[name]: // Kubernetes leaves it as it is
				return "$" + reference
			}
			return reference
		})
	}
	for _, v := range variables {
		v.requireFields("name")
		name, value := v.takeString("name"), substitute(v.takeString("value"))
		if source := v.takeValue("valueFrom"); source != nil {
			var ok bool
			if value, ok = r.resolveFieldRef(fieldPathOf(source), replaced); !ok {
				v.markUnread("valueFrom")
				delete(later, name)
				continue
			}
		}
		env[name] = value
	}
	for i, word := range r.pod.Command {
		r.pod.Command[i] = substitute(word)
	}
	if room < 0 {
		r.Addf(c.pathOf("env"), "expands to more than %d bytes", maxPodBytes)
	}
	if len(env) > 0 {
		r.pod.Env = env
	}
}

func fieldPathOf(valueFrom any) string {
	field, _ := pickFields(pickFields(valueFrom, "fieldRef")["fieldRef"], "fieldPath")["fieldPath"].(string)
	return field
}

// resolveFieldRef returns the value of a field that is known here, or to cluster.Processes. replaced has the variables to which
// the container gives another meaning.
func (r podReader) resolveFieldRef(field string, replaced map[string]bool) (string, bool) {
	if variable, ok := fieldVariables[field]; ok {
		if replaced[variable] {
			variable = "=" + variable
		}
		return "$(" + variable + ")", true
	}
	list, key, _ := strings.Cut(strings.TrimSuffix(field, "']"), "['")
	value, ok := map[string]map[string]string{"metadata.labels": r.pod.Labels, "metadata.annotations": r.pod.Annotations}[list][key]
	return strings.ReplaceAll(value, "$", "$$"), ok
}

// readProbe reads the container's readinessProbe, livenessProbe or startupProbe.
func (r podReader) readProbe(c jsonObject, purpose string) *Probe {
	o := c.takeObject(purpose + "Probe")
	if !o.isPresent() {
		return nil
	}
	o.convertsTo("successThreshold", r.prefix+purpose+".successes")
	p := &Probe{
		Delay: o.takeSeconds("initialDelaySeconds", 0), Period: o.takeSeconds("periodSeconds", 0),
		Timeout: o.takeSeconds("timeoutSeconds", 0), Failures: o.takeInt("failureThreshold", 0, 0, math.MaxInt32),
		Successes: o.takeInt("successThreshold", 0, 0, math.MaxInt32),
	}
	checks := slices.DeleteFunc([]string{"exec", "httpGet", "tcpSocket", "grpc"}, func(name string) bool { return !o.hasField(name) })
	if len(checks) != 1 {
		r.Add(o.path, "must have exactly one of exec, httpGet, tcpSocket and grpc")
		return nil
	}
	check := o.takeObject(checks[0])
	switch checks[0] {
	case "exec":
		check.requireFields("command")
		p.Command = check.takeStrings("command")
		return p
	case "httpGet":
		p.HTTP = "/" + strings.TrimPrefix(check.takeString("path"), "/")
		p.HTTPS = takeOneOf(check, "scheme", "HTTP", "HTTPS") == "HTTPS"
		for _, header := range check.takeObjects("httpHeaders") {
			header.requireFields("name")
			name, value := header.takeString("name"), header.takeString("value")
			if earlier, ok := p.Headers[name]; ok {
				value = earlier + ", " + value
			}
			if p.Headers == nil {
				p.Headers = map[string]string{}
			}
			p.Headers[name] = value
		}
	case "grpc": // an open port is as near as a Probe comes
		o.markUnread("grpc")
		check.dropFields("service")
		p.TCP = true
	default:
		p.TCP = true
	}
	check.requireFields("port")
	check.convertsTo("port", r.prefix+purpose+".port")
	name, isName := check.fields["port"].(string)
	if isName {
		check.dropFields("port")
	}
	p.Port = cmp.Or(name, strconv.Itoa(check.takeInt("port", 0, 1, math.MaxUint16)))
	return p
}
