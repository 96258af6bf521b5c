package workload

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/scheduler"
)

// fieldVariables are the variables of cluster.Processes, by the field of a pod that they hold.
var fieldVariables = map[string]string{
	"metadata.name":      "POD_NAME",
	"metadata.namespace": "POD_NAMESPACE",
	"status.podIP":       "POD_IP",
	"spec.nodeName":      "NODE_NAME",
}

var variableReference = regexp.MustCompile(`\$\$|\$\([^)]*\)`)

// readEnv resolves the references between the container's variables, since they depend on an order that Pod.Env does
// not have.
func (r containerReader) readEnv() {
	if r.whole {
		r.readEnvFrom()
	}

	r.object.convertsTo("env", r.prefix+"env")
	e := newEnvReader(r)
	for i := range e.variables {
		e.readVariable(i)
	}

	for _, words := range [][]string{r.into.Command, r.into.Args} {
		for i, word := range words {
			words[i] = e.substitute(word, len(e.variables), "")
		}
	}

	if e.room < 0 {
		r.Addf(r.object.pathOf("env"), "expands to more than %d bytes", maxPodBytes)
	}
	if len(e.values) > 0 {
		r.into.Env = e.values
	}
}

// envReader reads the variables of one container, in their order. Its maps are by the name of a variable.
//
// The node resolves the references that are left by each name's last definition. Where Kubernetes takes an earlier
// definition, the field is reported as ignored.
type envReader struct {
	containerReader
	variables    []jsonObject
	wholeSources []EnvSource // from envFrom
	room         int         // bytes that substitutions may still add

	values   map[string]string // of the variables that have been read
	last     map[string]int    // the index of the last definition
	later    map[string]bool   // the manifest has a definition, which a reference before it does not see
	replaced map[string]bool   // it is defined as something else than the field of that name
	extended map[string]bool   // its value refers to its own name
}

func newEnvReader(r containerReader) *envReader {
	variables := r.object.takeObjects("env")
	e := &envReader{
		containerReader: r,
		variables:       variables,
		wholeSources:    r.into.EnvFrom,
		room:            maxPodBytes,
		values:          make(map[string]string, len(variables)),
		last:            make(map[string]int, len(variables)),
		later:           make(map[string]bool, len(variables)),
		replaced:        make(map[string]bool, len(variables)),
		extended:        map[string]bool{},
	}

	for i, v := range e.variables {
		name, _ := v.fields["name"].(string)
		e.last[name] = i
		e.later[name] = true
		if fieldVariables[fieldPathOf(v.fields["valueFrom"])] != name {
			e.replaced[name] = true
		}
	}

	return e
}

func (e *envReader) readVariable(index int) {
	v := e.variables[index]
	v.requireFields("name")
	name := v.takeString("name")
	if len(e.into.EnvFrom) > 0 { // one of them may have the name, as in OPTS: "$(OPTS) -x"
		delete(e.later, name)
	}

	value := e.substitute(v.takeString("value"), index, name)
	if source := v.takeValue("valueFrom"); source != nil {
		var hasValue bool
		value, hasValue = e.readSource(v, name, source)
		if !hasValue {
			return
		}
	}

	e.values[name] = value
}

// readSource reads the valueFrom of a variable. There is no value if the source is ignored, or has become an EnvSource.
func (e *envReader) readSource(v jsonObject, name string, source any) (value string, hasValue bool) {
	sources := len(e.into.EnvFrom)
	if value, ok := e.resolveFieldRef(fieldPathOf(source), e.replaced); ok {
		return value, true
	}

	delete(e.later, name)
	e.upToRunner = append(e.upToRunner, v.pathOf("valueFrom"))
	if !e.whole {
		return "", false
	}

	if value, ok := e.readValueFrom(name, e.openObject(v.pathOf("valueFrom"), source)); ok {
		return value, true
	}

	// Env overrides all sources, so the earlier value moves into an optional one.
	earlier, hadValue := e.values[name]
	isOptional := len(e.into.EnvFrom) > sources && e.into.EnvFrom[sources].Optional
	if hadValue && isOptional {
		e.into.EnvFrom[sources].Default = &earlier
	}

	delete(e.values, name)
	return "", false
}

// substitute replaces the references in a text. at and own are the index and the name of the text's variable.
func (e *envReader) substitute(text string, at int, own string) string {
	if !strings.Contains(text, "$") {
		return text
	}

	differsIf := func(differs bool) {
		if differs && e.whole {
			e.variables[at].markUnread("value")
		}
	}

	return variableReference.ReplaceAllStringFunc(text, func(reference string) string {
		name := strings.TrimSuffix(strings.TrimPrefix(reference, "$("), ")")
		value, defined := e.values[name]

		switch {
		case reference == "$$":
		case defined && e.extended[name] && e.last[name] < at:
			// Its value has its own name, which means another thing elsewhere.
		case defined:
			differsIf(e.extended[name] && name != own)
			e.room -= len(value)
			if e.room >= 0 { // each variable can double the size
				return value
			}
		case e.later[name]: // Kubernetes leaves it as it is
			mayDefine := func(s EnvSource) bool { return strings.HasPrefix(name, s.Name) }
			differsIf(slices.ContainsFunc(e.wholeSources, mayDefine))
			return "$" + reference
		case name == own:
			e.extended[name] = e.whole
		default:
			differsIf(e.last[name] > at)
		}

		return reference
	})
}

func fieldPathOf(valueFrom any) string {
	source, _ := valueFrom.(map[string]any)
	ref, _ := source["fieldRef"].(map[string]any)
	field, _ := ref["fieldPath"].(string)
	return field
}

// resolveFieldRef returns the value of a field that is known here, or to cluster.Processes. replaced has the variables
// to which the container gives another meaning.
func (r podReader) resolveFieldRef(field string, replaced map[string]bool) (string, bool) {
	if variable, ok := fieldVariables[field]; ok {
		if replaced[variable] {
			variable = "=" + variable
		}
		return "$(" + variable + ")", true
	}

	list, key, _ := strings.Cut(strings.TrimSuffix(field, "']"), "['")
	value, ok := map[string]map[string]string{
		"metadata.labels":      r.pod.Labels,
		"metadata.annotations": r.pod.Annotations,
	}[list][key]
	return strings.ReplaceAll(value, "$", "$$"), ok
}

// addSource also says where the faults of the source are.
func (r containerReader) addSource(o jsonObject, s EnvSource) {
	r.pathsOfConvertedField[fmt.Sprintf("%senvFrom[%d]", r.prefix, len(r.into.EnvFrom))] = o.path
	r.into.EnvFrom = append(r.into.EnvFrom, s)
}

func (r containerReader) readEnvFrom() {
	for _, o := range r.object.takeObjects("envFrom") {
		s := EnvSource{Name: o.takeString("prefix")}
		kind, ref := o.takeUnion("configMapRef", "secretRef")
		if ref.isPresent() {
			s.ConfigMap, s.Secret, s.Optional = readReference(ref, "name", kind == "secretRef")
			r.addSource(ref, s)
		}
	}
}

// readReference reads an object that names a ConfigMap or a Secret.
func readReference(ref jsonObject, field string, isSecret bool) (configMap, secret string, optional bool) {
	ref.requireFields(field)
	if isSecret {
		return "", ref.takeString(field), ref.takeBool("optional")
	}
	return ref.takeString(field), "", ref.takeBool("optional")
}

// readValueFrom returns the value of a variable if the manifest has it. Otherwise it adds the source that the node
// reads.
func (r containerReader) readValueFrom(name string, from jsonObject) (value string, known bool) {
	s := EnvSource{Name: name}
	kind, ref := from.takeUnion("configMapKeyRef", "secretKeyRef", "fieldRef", "resourceFieldRef")
	switch kind {
	case "":
		return "", false
	case "fieldRef":
		s.Field = readFieldRef(ref)
	case "resourceFieldRef":
		var container string
		s.Field, s.Divisor, container = readResourceFieldRef(ref)

		container = cmp.Or(container, r.into.Name)
		if container != r.into.Name && r.resources[container] == nil { // the pod has no such container
			ref.markUnread("containerName")
		}

		value, known = r.findResource(container, s.Field, s.Divisor)
		if known {
			return value, true
		}

		if container != r.into.Name && r.resources[r.into.Name][s.Field] != nil {
			// The node would give this one's limit.
			r.unread = append(r.unread, ref.path)
			return "", false
		}
	default:
		ref.requireFields("key")
		s.Key = ref.takeString("key")
		s.ConfigMap, s.Secret, s.Optional = readReference(ref, "name", kind == "secretKeyRef")
	}

	r.addSource(ref, s)
	return "", false
}

func readFieldRef(ref jsonObject) string {
	ref.requireFields("fieldPath")
	ref.dropIfEqual("apiVersion", "v1")
	return ref.takeString("fieldPath")
}

func readResourceFieldRef(ref jsonObject) (field string, divisor int64, container string) {
	ref.requireFields("resource")
	field = ref.takeString("resource")
	_, resource, _ := strings.Cut(field, ".")
	return field, ref.takeQuantity("divisor", resource), ref.takeString("containerName")
}

// findResource returns a container's request, which a Pod has only as part of a sum, or its limit if it has one.
func (r containerReader) findResource(container, field string, divisor int64) (value string, known bool) {
	kind, resource, _ := strings.Cut(field, ".")
	quantity := cmp.Or(r.resources[container][field], r.resources[container]["limits."+resource])
	if kind != "requests" && (kind != "limits" || quantity == nil) {
		return "", false
	}

	amount, _ := scheduler.ParseQuantity(resource, quantityText(quantity)) // readPlacement has reported what is invalid
	if divisor <= 0 {
		divisor, _ = scheduler.ParseQuantity(resource, "1")
	}

	return strconv.FormatInt(amount/divisor+min(amount%divisor, 1), 10), true
}
