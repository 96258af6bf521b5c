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
	c := r.object
	if r.whole {
		r.readEnvFrom()
	}

	c.convertsTo("env", r.prefix+"env")
	env, later, replaced, room := map[string]string{}, map[string]bool{}, map[string]bool{}, maxPodBytes

	// The node resolves what is left by each name's last definition. Where Kubernetes takes an earlier one, the field
	// is unread.
	last, extended, defaults := map[string]int{}, map[string]bool{}, map[string]string{}
	variables, wholeSources := c.takeObjects("env"), r.into.EnvFrom
	for i, v := range variables {
		name, _ := v.fields["name"].(string)
		later[name], last[name] = true, i
		replaced[name] = replaced[name] || fieldVariables[fieldPathOf(v.fields["valueFrom"])] != name
	}

	substitute := func(text string, at int, own string) string {
		// At and own are the index and the name of text's variable.
		differsIf := func(differs bool) {
			if differs && r.whole {
				variables[at].markUnread("value")
			}
		}

		return variableReference.ReplaceAllStringFunc(text, func(reference string) string {
			name := strings.TrimSuffix(strings.TrimPrefix(reference, "$("), ")")
			value, defined := env[name]
			switch {
			case reference == "$$":
			case defined && extended[name] && last[name] < at:
				// Its value has its own name, which means another thing elsewhere.
			case defined:
				differsIf(extended[name] && name != own)
				room -= len(value)
				if room >= 0 { // each variable can double the size
					return value
				}
			case later[name]: // Kubernetes leaves it as it is
				differsIf(slices.ContainsFunc(wholeSources, func(s EnvSource) bool {
					return strings.HasPrefix(name, s.Name)
				}))
				return "$" + reference
			case name == own:
				extended[name] = r.whole
			default:
				differsIf(last[name] > at)
			}

			return reference
		})
	}

	for i, v := range variables {
		v.requireFields("name")
		name := v.takeString("name")
		if len(r.into.EnvFrom) > 0 { // one of them may have the name, as in OPTS: "$(OPTS) -x"
			delete(later, name)
		}

		value := substitute(v.takeString("value"), i, name)
		if source := v.takeValue("valueFrom"); source != nil {
			sources := len(r.into.EnvFrom)
			var ok bool
			value, ok = r.resolveFieldRef(fieldPathOf(source), replaced)
			if !ok {
				delete(later, name)
				if !r.whole {
					v.markUnread("valueFrom")
					continue
				}

				value, ok = r.readValueFrom(name, r.openObject(v.pathOf("valueFrom"), source))
				if !ok {
					if _, had := env[name]; had && len(r.into.EnvFrom) > sources && r.into.EnvFrom[sources].Optional {
						// Env overrides all sources, so it cannot have one's default.
						r.unread = append(r.unread, defaults[name])
					}
					delete(env, name)
					continue
				}
			}
		}

		env[name], defaults[name] = value, v.path
	}

	for _, words := range [][]string{r.into.Command, r.into.Args} {
		for i, word := range words {
			words[i] = substitute(word, len(variables), "")
		}
	}

	if room < 0 {
		r.Addf(c.pathOf("env"), "expands to more than %d bytes", maxPodBytes)
	}
	if len(env) > 0 {
		r.into.Env = env
	}
}

func fieldPathOf(valueFrom any) string {
	field, _ := pickFields(pickFields(valueFrom, "fieldRef")["fieldRef"], "fieldPath")["fieldPath"].(string)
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
		value, known = r.findResource(container, s.Field, s.Divisor)
		if known {
			return value, true
		} else if container != r.into.Name && r.resources[r.into.Name][s.Field] != nil {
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
