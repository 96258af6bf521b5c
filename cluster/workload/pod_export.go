package workload

import (
	"cmp"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

// PodToManifest returns a pod or a template as the JSON of a v1 Pod, without a status or a node. [PodFromManifest]
// reads the result back, except for the settings that Kubernetes cannot express: Owner, Data, Backoff,
// DeleteOnEviction, Idle, SingleProcessOOMKill, KeepFiles, a probe without a check, the guards of Security.Other, and
// fractions of seconds, which are rounded up.
func PodToManifest(p Pod) json.RawMessage {
	annotations := p.Annotations
	if p.StayOnNode {
		annotations = withEntry(annotations, AnnotationStayOnNode, "true")
	}
	if p.AtMostOne {
		annotations = withEntry(annotations, AnnotationAtMostOne, "true")
	}
	if p.ReapOrphans {
		annotations = withEntry(annotations, AnnotationReapOrphans, "true")
	}

	if p.needsHostPorts() {
		annotations = withEntry(annotations, AnnotationHostPorts, p.exportChosenHostPorts())
		p.HostPorts = slices.DeleteFunc(slices.Clone(p.HostPorts), isLeftToNode)
	}

	meta := sparse{"namespace": p.Namespace, "name": p.Name, "labels": p.Labels, "annotations": annotations}
	return encodeTree(map[string]any{"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": p.exportSpec()})
}

// sparse is a JSON object that leaves out its empty members. A pointer to an empty value stays.
type sparse map[string]any

func (o sparse) MarshalJSON() ([]byte, error) { return json.Marshal(o.filled()) }

func (o sparse) filled() map[string]any {
	kept := map[string]any{}
	for name, member := range o {
		if inner, isSparse := member.(sparse); isSparse {
			member = inner.filled()
		}
		v := reflect.ValueOf(member)
		if v.IsValid() && !v.IsZero() && (v.Kind() != reflect.Map && v.Kind() != reflect.Slice || v.Len() > 0) {
			kept[name] = member
		}
	}

	return kept
}

func (o sparse) addTo(list string, element sparse) {
	elements, _ := o[list].([]sparse)
	o[list] = append(elements, element)
}

func (p *Pod) exportSpec() sparse {
	spec := sparse{
		"restartPolicy":                p.Restart,
		"activeDeadlineSeconds":        roundUpToSeconds(p.Deadline),
		"hostname":                     p.Hostname,
		"subdomain":                    cmp.Or(p.Service, p.Subdomain),
		"hostnameOverride":             p.HostnameOverride,
		"setHostnameAsFQDN":            p.HostnameAsFQDN,
		"os":                           sparse{"name": p.OS},
		"hostNetwork":                  p.HostNetwork,
		"hostPID":                      p.HostPID,
		"hostIPC":                      p.HostIPC,
		"shareProcessNamespace":        p.SharePID,
		"runtimeClassName":             p.RuntimeClass,
		"serviceAccountName":           p.ServiceAccount,
		"automountServiceAccountToken": p.API.MountToken,
		"securityContext":              p.Security.exportShared(),
	}
	if p.Grace != 0 {
		spec["terminationGracePeriodSeconds"] = new(roundUpToSeconds(p.Grace - atOnce))
	}

	if len(p.SharedLimits) > 0 {
		spec["resources"] = sparse{"limits": scheduler.Resources(p.SharedLimits)}
	}

	if p.Security.UserNamespace {
		spec["hostUsers"] = new(false)
	}
	if p.NoServiceLinks {
		spec["enableServiceLinks"] = new(false)
	}

	for _, name := range p.PullSecrets {
		spec.addTo("imagePullSecrets", sparse{"name": name})
	}

	for _, gate := range p.ReadinessGates {
		spec.addTo("readinessGates", sparse{"conditionType": gate})
	}

	for _, alias := range p.HostAliases {
		spec.addTo("hostAliases", sparse{"ip": alias.IP, "hostnames": alias.Names})
	}

	resolver := sparse{"nameservers": p.Resolver.Servers, "searches": p.Resolver.Search}
	for _, option := range p.Resolver.Options {
		name, value, _ := strings.Cut(option, ":")
		resolver.addTo("options", sparse{"name": name, "value": value})
	}

	spec["dnsConfig"] = resolver
	switch {
	case p.Resolver.Only:
		spec["dnsPolicy"] = "None"
	case p.Resolver.Machine:
		spec["dnsPolicy"] = "Default"
	case p.Resolver.Cluster:
		spec["dnsPolicy"] = "ClusterFirstWithHostNet"
	}

	p.exportPlacement(spec)
	p.exportVolumes(spec)
	spec.addTo("containers", p.exportMain())

	for list, containers := range map[string][]Container{
		"initContainers":      p.Init,
		"containers":          p.Containers,
		"ephemeralContainers": p.Debug,
	} {
		for _, c := range containers {
			spec.addTo(list, p.exportContainer(c))
		}
	}

	return spec
}

// exportPlacement has package scheduler encode the constraints, without those that a set adds.
func (p *Pod) exportPlacement(spec sparse) {
	own := *p
	own.Labels = nil
	own.Origin = Origin{}
	own.Status = PodStatus{}
	var placed struct{ Spec map[string]json.RawMessage }
	_ = json.Unmarshal(encodeTree(own.ForScheduler()), &placed) // it was encoded

	for _, name := range placementFields {
		spec[name] = placed.Spec[name]
	}

	spec["priority"] = p.Priority
}

func (p *Pod) exportMain() sparse {
	c := p.mainContainer()
	others := slices.Concat(p.Init, p.Containers)
	for _, port := range p.Ports {
		if !slices.ContainsFunc(others, func(other Container) bool { return slices.Contains(other.Ports, port.Port) }) {
			c.Ports = append(c.Ports, port.Port)
		}
	}

	if c.PreStop == nil && p.StopDelay > 0 {
		c.PreStop = &Hook{Sleep: p.StopDelay}
	}

	requests := sparse{}
	for name, amount := range c.Requests { // an init container may have raised them
		requests[name] = scheduler.FormatQuantity(name, min(amount, cmp.Or(c.Limits[name], amount)))
	}

	if p.Share.Milli > 0 {
		requests[p.Share.Resource] = scheduler.FormatQuantity("cpu", int64(p.Share.Milli))
	}

	o := p.exportContainer(c)
	o["resources"] = sparse{"requests": requests, "limits": scheduler.Resources(c.Limits)}
	for _, h := range p.HostPorts {
		if target := p.targetOf(h); !slices.ContainsFunc(p.Ports, target.is) {
			o.addTo("ports", withHostPort(sparse{"containerPort": target.port, "protocol": h.Protocol}, h))
		}
	}

	return o
}

// hostPortTarget is the port of the pod that one of the machine leads to.
type hostPortTarget struct {
	port     uint16
	protocol clusterparts.Protocol
}

func (t hostPortTarget) is(port clusterparts.PodPort) bool {
	return t == hostPortTarget{port.Port, cmp.Or(port.Protocol, clusterparts.TCP)}
}

func (p *Pod) targetOf(h scheduler.HostPort) hostPortTarget {
	t := hostPortTarget{h.Port, cmp.Or(h.Protocol, clusterparts.TCP)}
	for _, m := range p.PortMappings {
		if m.Host == h.Port && cmp.Or(m.Protocol, clusterparts.TCP) == t.protocol {
			t.port = m.Pod
		}
	}
	return t
}

func withHostPort(port sparse, h scheduler.HostPort) sparse {
	port["hostPort"], port["hostIP"] = h.Port, h.IP
	return port
}

func (p *Pod) exportContainer(c Container) sparse {
	o := sparse{
		"name":                   c.Name,
		"image":                  c.Image,
		"imagePullPolicy":        c.PullPolicy,
		"command":                c.Command,
		"args":                   c.Args,
		"workingDir":             c.WorkDir,
		"stdin":                  c.Stdin,
		"stdinOnce":              c.StdinOnce,
		"tty":                    c.TTY,
		"targetContainerName":    c.Target,
		"resizePolicy":           exportResizePolicy(c.RestartOnResize),
		"terminationMessagePath": c.TerminationMessagePath,
		"securityContext":        c.Security.exportOwn(),
		"readinessProbe":         p.exportProbe(c.Readiness),
		"livenessProbe":          p.exportProbe(c.Liveness),
		"startupProbe":           p.exportProbe(c.Startup),
		"lifecycle":              sparse{"postStart": p.exportHook(c.PostStart), "preStop": p.exportHook(c.PreStop)},
		"resources": sparse{
			"requests": scheduler.Resources(c.Requests),
			"limits":   scheduler.Resources(c.Limits),
		},
	}
	c.exportRestart(o, p.inheritedRestart(c))

	if c.TerminationMessageFromLog {
		o["terminationMessagePolicy"] = "FallbackToLogsOnError"
	}

	for _, port := range p.Ports {
		exported := sparse{"name": port.Name, "containerPort": port.Port, "protocol": port.Protocol}
		i := slices.IndexFunc(p.HostPorts, func(h scheduler.HostPort) bool { return p.targetOf(h).is(port) })
		if i >= 0 {
			exported = withHostPort(exported, p.HostPorts[i])
		}
		if slices.Contains(c.Ports, port.Port) {
			o.addTo("ports", exported)
		}
	}

	for _, m := range c.Mounts {
		o.addTo("volumeMounts", sparse{
			"name":             m.Volume,
			"mountPath":        m.Path,
			"subPath":          m.SubPath,
			"subPathExpr":      m.SubPathExpr,
			"readOnly":         m.ReadOnly,
			"mountPropagation": m.Propagation,
		})
	}

	c.exportEnv(o)
	return o
}

// inheritedRestart returns the policy that follows for a container from the pod's.
func (p *Pod) inheritedRestart(c Container) Restart {
	isInit := slices.ContainsFunc(p.Init, func(other Container) bool { return other.Name == c.Name })
	if isInit && p.Restart != Never {
		return OnFailure
	}
	return cmp.Or(p.Restart, Always)
}

func (c *Container) exportEnv(o sparse) {
	for _, s := range c.EnvFrom {
		kind, ref := exportReference(s.ConfigMap, s.Secret, s.Optional)
		ref["key"] = s.Key
		if s.Default != nil {
			o.addTo("env", sparse{"name": cmp.Or(s.Name, s.Key), "value": *s.Default})
		}

		switch {
		case s.Field != "":
			o.addTo("env", sparse{"name": s.Name, "valueFrom": exportFieldRef(s.Field, s.Divisor, "")})
		case s.Key != "":
			o.addTo("env", sparse{"name": cmp.Or(s.Name, s.Key), "valueFrom": sparse{kind + "KeyRef": ref}})
		default:
			o.addTo("envFrom", sparse{"prefix": s.Name, kind + "Ref": ref})
		}
	}

	left := maps.Clone(c.Env)
	var add func(name string)
	add = func(name string) { // after those that it refers to
		value, isLeft := left[name]
		delete(left, name)
		if !isLeft {
			return
		}

		for field, variable := range fieldVariables {
			_, isReplaced := c.Env[variable]
			if value == "$(="+variable+")" || value == "$("+variable+")" && (name == variable || !isReplaced) {
				o.addTo("env", sparse{"name": name, "valueFrom": exportFieldRef(field, 0, "")})
				return
			}
		}

		for _, reference := range variableReference.FindAllString(value, -1) {
			add(strings.Trim(reference, "$()"))
		}

		o.addTo("env", sparse{"name": name, "value": value})
	}

	for _, name := range slices.Sorted(maps.Keys(c.Env)) {
		add(name)
	}
}

func exportReference(configMap, secret string, optional bool) (kind string, ref sparse) {
	if secret != "" {
		return "secret", sparse{"name": secret, "optional": optional}
	}
	return "configMap", sparse{"name": configMap, "optional": optional}
}

func exportFieldRef(field string, divisor int64, container string) sparse {
	kind, resource, _ := strings.Cut(field, ".")
	if kind != "limits" && kind != "requests" {
		return sparse{"fieldRef": sparse{"fieldPath": field}}
	}
	ref := sparse{"resource": field, "containerName": container}
	if divisor > 0 {
		ref["divisor"] = scheduler.FormatQuantity(resource, divisor)
	}
	return sparse{"resourceFieldRef": ref}
}

func (p *Pod) exportHook(h *Hook) sparse {
	if h == nil {
		return nil
	}
	if h.Sleep > 0 {
		return sparse{"sleep": sparse{"seconds": roundUpToSeconds(h.Sleep)}}
	}
	return p.exportProbe(new(h.AsProbe()))
}

func (p *Pod) exportProbe(probe *Probe) sparse {
	if probe == nil {
		return nil
	}

	o := sparse{
		"initialDelaySeconds": roundUpToSeconds(probe.Delay),
		"periodSeconds":       roundUpToSeconds(probe.Period),
		"timeoutSeconds":      roundUpToSeconds(probe.Timeout),
		"failureThreshold":    probe.Failures,
		"successThreshold":    probe.Successes,

		"terminationGracePeriodSeconds": roundUpToSeconds(probe.Grace),
	}

	check := sparse{"host": probe.Host, "port": probe.Port}
	if number, err := strconv.Atoi(probe.Port); err == nil {
		check["port"] = number
	} else if i := FindPort(p.Ports, probe.Port); i >= 0 && (probe.Port == "" || probe.GRPC != nil) {
		check["port"] = p.Ports[i].Port
	}

	switch {
	case len(probe.Command) > 0:
		o["exec"] = sparse{"command": probe.Command}
	case probe.GRPC != nil:
		o["grpc"] = sparse{"port": check["port"], "service": *probe.GRPC}
	case probe.TCP:
		o["tcpSocket"] = check
	case probe.HTTP != "":
		o["httpGet"], check["path"] = check, probe.HTTP
		if probe.HTTPS {
			check["scheme"] = "HTTPS"
		}
		for _, name := range slices.Sorted(maps.Keys(probe.Headers)) {
			check.addTo("httpHeaders", sparse{"name": name, "value": probe.Headers[name]})
		}
	default:
		return nil
	}

	return o
}

// exportShared returns what Kubernetes has only for the whole pod.
func (s Security) exportShared() sparse {
	o := sparse{"supplementalGroups": s.Groups, "fsGroup": s.FSGroup}
	if s.FSGroupAtRoot {
		o["fsGroupChangePolicy"] = "OnRootMismatch"
	}
	for _, name := range slices.Sorted(maps.Keys(s.Sysctls)) {
		o.addTo("sysctls", sparse{"name": name, "value": new(s.Sysctls[name])})
	}
	return o
}

func (s Security) exportOwn() sparse {
	kind, profile, _ := strings.Cut(s.Seccomp, "/")
	o := sparse{
		"runAsUser":              s.User,
		"runAsGroup":             s.Group,
		"runAsNonRoot":           s.NonRoot,
		"readOnlyRootFilesystem": s.ReadOnlyRoot,
		"privileged":             s.Privileged,
		"capabilities":           sparse{"add": s.AddCapabilities, "drop": s.DropCapabilities},
		"seccompProfile":         sparse{"type": kind, "localhostProfile": profile},
	}
	if s.NoNewPrivileges {
		o["allowPrivilegeEscalation"] = new(false)
	}
	if s.UnmaskedProc {
		o["procMount"] = "Unmasked"
	}

	return o
}

func (p *Pod) exportVolumes(spec sparse) {
	volumes := slices.Clone(p.Volumes)
	for _, claim := range p.Claims {
		isNamed := slices.ContainsFunc(p.Volumes, func(v Volume) bool { return v.Claim == claim })
		if !isNamed && !p.isEphemeralClaim(claim) {
			volumes = append(volumes, Volume{Name: claim, Claim: claim})
		}
	}

	for _, v := range volumes {
		o := sparse{"name": v.Name}
		switch {
		case v.Claim != "":
			isWritable := func(c Container) bool { return !slices.Contains(c.Security.ReadOnlyClaims, v.Claim) }
			o["persistentVolumeClaim"] = sparse{
				"claimName": v.Claim,
				"readOnly":  !slices.ContainsFunc(p.AllContainers(), isWritable),
			}
		case v.Image != "":
			o[kindImage] = sparse{"reference": v.Image, "pullPolicy": string(v.PullPolicy)}
		case v.NFS != nil:
			o[kindNFS] = sparse{"server": v.NFS.Server, "path": v.NFS.Path, "readOnly": v.NFS.ReadOnly}
		case v.Ephemeral != nil:
			o[kindEphemeral] = sparse{"volumeClaimTemplate": sparse{"spec": writeClaimTemplate(*v.Ephemeral)["spec"]}}
		case v.CSI != nil:
			o["csi"] = v.CSI.export()
		case v.HostPath != "":
			o["hostPath"] = sparse{"path": v.HostPath, "type": v.HostPathType}
		case len(v.Files) > 0 || p.API.supplies(v.Name):
			o["projected"] = p.API.addSources(p.exportFiles(v.Files), v.Name)
		case v.Memory && v.SizeLimit > 0:
			o["emptyDir"] = sparse{"medium": "Memory", "sizeLimit": scheduler.FormatQuantity("memory", v.SizeLimit)}
		case v.SizeLimit > 0:
			o["emptyDir"] = sparse{"sizeLimit": scheduler.FormatQuantity("memory", v.SizeLimit)}
		case v.Memory:
			o["emptyDir"] = sparse{"medium": "Memory"}
		default:
			o[cmp.Or(v.Other, "emptyDir")] = &sparse{}
		}

		spec.addTo("volumes", o)
	}
}

func (p *Pod) exportFiles(files []FileSource) sparse {
	projected := sparse{}
	for _, s := range files {
		kind, source := exportReference(s.ConfigMap, s.Secret, s.Optional)
		item := sparse{"key": s.Key}
		if s.Field != "" {
			kind = "downwardAPI"
			source = sparse{}
			item = exportFieldRef(s.Field, s.Divisor, cmp.Or(s.Container, p.MainName()))
		}

		item["path"], item["mode"] = cmp.Or(s.Path, s.Key), s.Mode
		if s.Field+s.Key != "" {
			source.addTo("items", item)
		} else if s.Mode != nil {
			projected["defaultMode"] = s.Mode
		}

		projected.addTo("sources", sparse{kind: source})
	}

	return projected
}
