package workload

import (
	"maps"
	"math"
	"slices"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// A field of a securityContext is read, known to be harmless, or a guard of Security.Other. Rows were stored while nothing looked
// inside one, so what is wrong there leaves a row valid: it is refused when it is written, and keeps a stored row's pods from starting.
//
// Nothing here removes a field, so all stay listed as unread: they have no effect under a Run that does not look at them.

var securityFields = []string{
	"allowPrivilegeEscalation", "appArmorProfile", "capabilities", "fsGroup", "fsGroupChangePolicy", "privileged", "procMount",
	"readOnlyRootFilesystem", "runAsGroup", "runAsNonRoot", "runAsUser", "seLinuxChangePolicy", "seLinuxOptions", "seccompProfile",
	"supplementalGroups", "supplementalGroupsPolicy", "sysctls", "windowsOptions",
}

// securityField is one field of a securityContext.
type securityField struct {
	path  string
	value any
}

// readSecurity reads the guards of the pod and of its first container. It precedes the reading of volumes and containers.
func (r podReader) readSecurity(spec jsonObject, templates []Claim) {
	s, container := &r.pod.Security, jsonObject{path: spec.pathOf("containers[0]")}
	if containers, _ := spec.fields["containers"].([]any); len(containers) > 0 {
		container.fields, _ = containers[0].(map[string]any)
	}
	fields := map[string]securityField{}
	r.collectSecurityContext(spec, fields)
	r.collectSecurityContext(container, fields) // it overrides the pod's
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		r.readSecurityField(name, fields[name])
	}
	if spec.fields["hostUsers"] != nil && spec.fields["hostUsers"] != true {
		s.Other = append(s.Other, "hostUsers")
	}
	if class := spec.fields["runtimeClassName"]; class != nil && class != "" { // such as a sandbox
		s.Other = append(s.Other, "runtimeClassName")
	}
	name, _ := container.fields["name"].(string)
	if profile := r.pod.Annotations["container.apparmor.security.beta.kubernetes.io/"+name]; profile != "" && profile != "unconfined" {
		s.Other = append(s.Other, "appArmorProfile")
	}
	slices.Sort(s.Other)
	s.Other = slices.Compact(s.Other)
	r.readReadOnlyClaims(spec, container, templates)
}

// collectSecurityContext also finds the guards that a slip of the pen or of the indentation has put beside it.
func (r podReader) collectSecurityContext(o jsonObject, fields map[string]securityField) {
	s, path, value := &r.pod.Security, o.pathOf("securityContext"), o.fields["securityContext"]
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

func (r podReader) readSecurityField(name string, f securityField) {
	s := &r.pod.Security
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
	case "fsGroupChangePolicy", "seLinuxChangePolicy", "supplementalGroupsPolicy": // how to do what other fields ask for
	case "privileged", "procMount", "windowsOptions": // they grant, or are for another system
	default:
		if text := string(encodeTree(f.value)); text != "{}" && text != `{"type":"Unconfined"}` {
			s.Other = append(s.Other, name)
		}
	}
}

// refuseGuard deals with a field whose value is not what it must be.
func (r podReader) refuseGuard(name string, f securityField, must string) {
	r.pod.Security.Other = append(r.pod.Security.Other, "invalid "+name)
	r.nearMisses = append(r.nearMisses, manifest.Fault{Path: f.path, Reason: "must be " + must})
}

func expectGuard[T any](r podReader, name string, f securityField, must string) T {
	value, ok := f.value.(T)
	if !ok {
		r.refuseGuard(name, f, must)
	}
	return value
}

func (r podReader) readID(name string, f securityField) *int {
	if id, ok := f.value.(int64); ok && id >= 0 && id <= math.MaxInt32 {
		return new(int(id))
	}
	r.refuseGuard(name, f, "a whole number from 0 to 2147483647")
	return nil
}

func (r podReader) readCapabilities(f securityField) {
	const name, must = "capabilities", "an object with the lists of names add and drop"
	s := &r.pod.Security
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
func (r podReader) readReadOnlyClaims(spec, container jsonObject, templates []Claim) {
	claimOf, onlyRead := map[string]string{}, map[string]bool{} // by the volume's name
	reads, writes := map[string]bool{}, map[string]bool{}       // by the claim's
	volumes, _ := spec.fields["volumes"].([]any)
	for _, element := range volumes {
		volume, _ := element.(map[string]any)
		source, _ := volume["persistentVolumeClaim"].(map[string]any)
		name, _ := volume["name"].(string)
		if claim, _ := source["claimName"].(string); claim != "" && !slices.ContainsFunc(templates, func(c Claim) bool { return c.Name == name }) {
			claimOf[name], onlyRead[name] = claim, source["readOnly"] != nil
			reads[claim] = reads[claim] || onlyRead[name]
		}
	}
	for _, c := range templates {
		claimOf[c.Name] = c.Name
	}
	mounts, _ := container.fields["volumeMounts"].([]any)
	for _, element := range mounts {
		mount, _ := element.(map[string]any)
		if name, _ := mount["name"].(string); onlyRead[name] || mount["readOnly"] != nil { // the canonical form has no false
			reads[claimOf[name]] = true
		} else {
			writes[claimOf[name]] = true
		}
	}
	for _, claim := range slices.Sorted(maps.Keys(reads)) {
		if claim != "" && reads[claim] && !writes[claim] {
			r.pod.Security.ReadOnlyClaims = append(r.pod.Security.ReadOnlyClaims, claim)
		}
	}
}

// readHostname ignores a name that is none, since stored rows may have one.
func (r podReader) readHostname(spec jsonObject) {
	if name, _ := spec.fields["hostname"].(string); manifest.DNSLabel(name) == "" {
		r.pod.Hostname = name
	}
}

// Guards returns the names of the guards that the revision's Manifest asks for, as [Security.Guards] does. A pod lacks them if a
// version of the program that did not read them has made it.
func (r Revision) Guards() []string {
	var template map[string]any
	if r.Manifest == nil || len(manifest.Decode(r.Manifest, &template)) > 0 {
		return nil
	}
	reader := podReader{&manifestReader{validator: newValidator("Manifest", "")}, &Pod{Annotations: r.Pod.Annotations}, ""}
	reader.readSecurity(reader.openObject("spec", template["spec"]), nil)
	return reader.pod.Security.Guards()
}
