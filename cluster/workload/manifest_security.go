package workload

import (
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// A field of a securityContext is read, known to be harmless, or a guard of Security.Other. Rows were stored while
// nothing looked inside one, so what is wrong there leaves a row valid: it is refused when it is written, and keeps a
// stored row's pods from starting.

var securityFields = []string{
	"allowPrivilegeEscalation", "appArmorProfile", "capabilities", "fsGroup", "fsGroupChangePolicy", "privileged",
	"procMount",
	"readOnlyRootFilesystem", "runAsGroup", "runAsNonRoot", "runAsUser", "seLinuxChangePolicy", "seLinuxOptions",
	"seccompProfile",
	"supplementalGroups", "supplementalGroupsPolicy", "sysctls", "windowsOptions",
}

// securityField is one field of a securityContext.
type securityField struct {
	path  string
	value any
}

// readSecurity reads the guards of the pod and of the container. It precedes the reading of volumes and of the
// container.
func (r containerReader) readSecurity(spec jsonObject, templates []Claim) {
	s, container := &r.into.Security, r.object
	fields := map[string]securityField{}
	r.collectSecurityContext(spec, fields)

	if f := fields["privileged"]; f.value == true {
		// A pod has no such field, so in Kubernetes it grants nothing.
		r.unread = append(r.unread, f.path)
		delete(fields, "privileged")
	}

	if asked, _ := fields["capabilities"].value.(map[string]any); asked["add"] != nil {
		// Nor does this; what it drops stays a guard.
		path := fields["capabilities"].path
		rest := maps.Clone(asked)
		delete(rest, "add")
		fields["capabilities"] = (securityField{path, rest})
		r.unread = append(r.unread, path+".add")
	}

	r.collectSecurityContext(container, fields) // it overrides the pod's
	if !r.whole {
		delete(fields, "privileged")
		delete(fields, "fsGroupChangePolicy")
		delete(fields, GuardStrictGroups)
	}

	hasOwnProfile := strings.HasPrefix(fields["seccompProfile"].path, container.path)
	if fields["privileged"].value == true && !hasOwnProfile {
		delete(fields, "seccompProfile") // as in Kubernetes, the pod's profile is for its other containers
	}

	r.readHostUsers(spec)
	if f := fields["procMount"]; f.value == "Unmasked" && strings.HasPrefix(f.path, container.path) {
		r.readUnmaskedProc(spec, f)
		delete(fields, "procMount")
	}

	for _, name := range slices.Sorted(maps.Keys(fields)) {
		r.readSecurityField(name, fields[name])
	}
	if !r.whole { // it has only their guards
		s.Seccomp, s.Sysctls = "", nil
	}

	if class := spec.fields["runtimeClassName"]; class != nil && class != "" || r.pod.RuntimeClass != "" {
		// Such as a sandbox.
		s.Other = append(s.Other, "runtimeClassName")
	}

	name, _ := container.fields["name"].(string)
	profile := r.pod.Annotations["container.apparmor.security.beta.kubernetes.io/"+name]
	if profile != "" && profile != "unconfined" {
		s.Other = append(s.Other, "appArmorProfile")
	}

	slices.Sort(s.Other)
	s.Other = slices.Compact(s.Other)
	r.readReadOnlyClaims(spec, container, templates)
}

// readHostUsers leaves a pod that cannot have a user namespace with only the guard, so that a stored row stays valid.
func (r containerReader) readHostUsers(spec jsonObject) {
	s, value := &r.into.Security, spec.fields["hostUsers"]
	if value == nil || value == true {
		return
	}

	s.Other = append(s.Other, GuardHostUsers)
	s.UserNamespace = value == false

	refuse := func(field string, isSet bool) {
		if !isSet && spec.fields[field] != true {
			return
		}

		s.UserNamespace = false
		fault := manifest.Fault{Path: spec.pathOf(field), Reason: "must not be true when hostUsers is false"}
		if !slices.Contains(r.nearMisses, fault) { // each container comes here
			r.nearMisses = append(r.nearMisses, fault)
		}
	}

	refuse("hostNetwork", r.pod.HostNetwork)
	refuse("hostPID", r.pod.HostPID)
	refuse("hostIPC", r.pod.HostIPC)
}

func (r containerReader) readUnmaskedProc(spec jsonObject, f securityField) {
	r.into.Security.UnmaskedProc = r.into.Security.UserNamespace
	if spec.fields["hostUsers"] != false {
		fault := manifest.Fault{Path: f.path, Reason: "may be Unmasked only when hostUsers is false"}
		r.nearMisses = append(r.nearMisses, fault)
	}
}

// isUnconfinedType reports whether seLinuxOptions name a type that the usual policies do not confine. The user, role
// and level do not matter then.
func isUnconfinedType(options any) bool {
	fields, _ := options.(map[string]any)
	return fields["type"] == "spc_t" || fields["type"] == "unconfined_t" || fields["type"] == "super_t"
}

// collectSecurityContext also finds the guards that a slip of the pen or of the indentation has put beside it.
func (r containerReader) collectSecurityContext(o jsonObject, fields map[string]securityField) {
	s := &r.into.Security
	path := o.pathOf("securityContext")
	value := o.fields["securityContext"]
	context, isObject := value.(map[string]any)
	if !isObject && value != nil {
		r.refuseGuard("securityContext", securityField{path, value}, "an object")
	}

	r.noteNearMisses(o.path, o.fields, "securityContext")
	r.noteNearMisses(path, context, securityFields...)
	for name, value := range context {
		fields[name] = securityField{joinPath(path, name), value}
	}

	for name := range o.fields {
		if slices.Contains(securityFields, name) || manifest.IsNearMiss(name, "securityContext") {
			s.Other = append(s.Other, "misplaced "+name)
		}
	}
}

func (r containerReader) readSecurityField(name string, f securityField) {
	s := &r.into.Security
	switch name {
	case "runAsUser":
		s.User = r.readID(name, f)
	case "runAsGroup":
		s.Group = r.readID(name, f)
	case "fsGroup":
		s.FSGroup = r.readID(name, f)
	case "supplementalGroups":
		for _, element := range expectGuard[[]any](r, name, f, "a list") {
			if id := r.readID(name, securityField{f.path, element}); id != nil {
				s.Groups = append(s.Groups, *id)
			}
		}
	case "runAsNonRoot":
		s.NonRoot = expectGuard[bool](r, name, f, "true or false")
	case "readOnlyRootFilesystem":
		s.ReadOnlyRoot = expectGuard[bool](r, name, f, "true or false")
	case "allowPrivilegeEscalation":
		s.NoNewPrivileges = !expectGuard[bool](r, name, f, "true or false")
	case "capabilities":
		r.readCapabilities(f)
	case "fsGroupChangePolicy":
		s.FSGroupAtRoot = f.value == "OnRootMismatch"
		if f.value != "OnRootMismatch" && f.value != "Always" {
			r.unread = append(r.unread, f.path)
		}
	case "privileged":
		s.Privileged = f.value == true
	case GuardStrictGroups:
		if f.value != "Default" && f.value != "Merge" && string(encodeTree(f.value)) != "{}" {
			s.Other = append(s.Other, name)
			if f.value != "Strict" {
				r.unread = append(r.unread, f.path)
			}
		}
	case "seLinuxChangePolicy", "procMount", "windowsOptions":
		// They grant, say how to do what others ask for, or are for another system.
		if f.value != "Default" && string(encodeTree(f.value)) != "{}" {
			r.unread = append(r.unread, f.path)
		}
	default:
		if name == GuardSELinux && isUnconfinedType(f.value) {
			s.SELinuxUnconfined = true
			s.Other = append(s.Other, name) // as earlier readers have it
			return
		}

		text := string(encodeTree(f.value))
		if name == "seccompProfile" {
			s.Seccomp = readSeccompProfile(f.value)
		} else if name == "sysctls" {
			s.Sysctls = readSysctls(f.value)
		}

		if text != "{}" && text != `{"type":"Unconfined"}` {
			s.Other = append(s.Other, name)
			if (name != "seccompProfile" || s.Seccomp == "") && (name != "sysctls" || s.Sysctls == nil) {
				r.unread = append(r.unread, f.path)
			}
		}
	}
}

// readSysctls returns nil for a list that it does not understand.
func readSysctls(value any) map[string]string {
	list, _ := value.([]any)
	all := map[string]string{}
	for _, element := range list {
		fields, _ := element.(map[string]any)
		name, _ := fields["name"].(string)
		if text, isText := fields["value"].(string); isText && name != "" && len(fields) == 2 {
			all[name] = text
		}
	}

	if len(all) == 0 || len(all) != len(list) {
		return nil
	}

	return all
}

// readSeccompProfile returns "" for a profile that it does not understand.
func readSeccompProfile(value any) string {
	profile, _ := value.(map[string]any)
	kind, _ := profile["type"].(string)
	path, _ := profile["localhostProfile"].(string)
	switch {
	case len(profile) == 1 && (kind == "RuntimeDefault" || kind == "Unconfined"):
		return kind
	case len(profile) == 2 && kind == "Localhost" && path != "":
		return "Localhost/" + path
	}

	return ""
}

// refuseGuard deals with a field whose value is not what it must be.
func (r containerReader) refuseGuard(name string, f securityField, must string) {
	r.into.Security.Other = append(r.into.Security.Other, "invalid "+name)
	r.nearMisses = append(r.nearMisses, manifest.Fault{Path: f.path, Reason: "must be " + must})
}

func expectGuard[T any](r containerReader, name string, f securityField, must string) T {
	value, ok := f.value.(T)
	if !ok {
		r.refuseGuard(name, f, must)
	}
	return value
}

func (r containerReader) readID(name string, f securityField) *int {
	if id, ok := f.value.(int64); ok && id >= 0 && id <= math.MaxInt32 {
		return new(int(id))
	}
	r.refuseGuard(name, f, "a whole number from 0 to 2147483647")
	return nil
}

func (r containerReader) readCapabilities(f securityField) {
	const name, must = "capabilities", "an object with the lists of names add and drop"
	s := &r.into.Security
	for member, value := range expectGuard[map[string]any](r, name, f, must) {
		names := map[string]*[]string{"add": &s.AddCapabilities, "drop": &s.DropCapabilities}[member]
		if names == nil {
			r.refuseGuard(name, f, must)
			continue
		}
		for _, element := range expectGuard[[]any](r, name, securityField{f.path, value}, must) {
			*names = append(*names, expectGuard[string](r, name, securityField{f.path, element}, must))
		}
	}
}

// readReadOnlyClaims finds the claims that the container has mounted for reading alone, under whichever names.
func (r containerReader) readReadOnlyClaims(spec, container jsonObject, templates []Claim) {
	claimOf, onlyRead := map[string]string{}, map[string]bool{} // by the volume's name
	reads, writes := map[string]bool{}, map[string]bool{}       // by the claim's
	volumes, _ := spec.fields["volumes"].([]any)
	for _, element := range volumes {
		volume, _ := element.(map[string]any)
		source, _ := volume["persistentVolumeClaim"].(map[string]any)
		name, _ := volume["name"].(string)
		claim, _ := source["claimName"].(string)
		if claim != "" && !slices.ContainsFunc(templates, func(c Claim) bool { return c.Name == name }) {
			claimOf[name] = claim
			onlyRead[name] = source["readOnly"] != nil
			reads[claim] = reads[claim] || onlyRead[name]
		}
	}

	for _, c := range templates {
		claimOf[c.Name] = c.Name
	}

	mounts, _ := container.fields["volumeMounts"].([]any)
	for _, element := range mounts {
		mount, _ := element.(map[string]any)
		if name, _ := mount["name"].(string); onlyRead[name] || mount["readOnly"] != nil {
			// The canonical form has no false.
			reads[claimOf[name]] = true
		} else {
			writes[claimOf[name]] = true
		}
	}

	for _, claim := range slices.Sorted(maps.Keys(reads)) {
		if claim != "" && reads[claim] && !writes[claim] {
			r.into.Security.ReadOnlyClaims = append(r.into.Security.ReadOnlyClaims, claim)
		}
	}
}

// readHostname ignores a name that is none, since stored rows may have one.
func (r podReader) readHostname(spec jsonObject) {
	if name, _ := spec.fields["hostname"].(string); manifest.DNSLabel(name) == "" {
		r.pod.Hostname = name
	}
}

// Guards returns the names of the guards that the revision's Manifest asks for, as [Security.Guards] does. A pod lacks
// these guards if they were not read when the pod was created.
func (r Revision) Guards() []string {
	// stored: v0.2.0. That release and earlier ones created pods without reading the guards.
	var template map[string]any
	if r.Manifest == nil || len(manifest.Decode(r.Manifest, &template)) > 0 {
		return nil
	}

	reader := podReader{
		&manifestReader{validator: newValidator("Manifest", "")},
		&Pod{Annotations: r.Pod.Annotations},
		"",
	}

	spec := reader.openObject("spec", template["spec"])
	first := containerReader{podReader: reader, into: new(Container)}
	if containers, _ := spec.fields["containers"].([]any); len(containers) > 0 {
		first.object.fields, _ = containers[0].(map[string]any)
	}

	first.readSecurity(spec, nil)
	return first.into.Security.Guards()
}
