package openapi

import (
	"cmp"
	"net/http"
	"reflect"
	"strconv"
	"strings"

	autoscalingv1 "k8s.io/api/autoscaling/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

type object = map[string]any

// description is a document on its way.
type description struct {
	*models
	paths map[string]object
}

func rootOf(t *kube.Type) string {
	if t.Group == "" {
		return "api/" + t.Version
	}
	return "apis/" + t.GroupVersion().String()
}

var scaleType = kube.TypeOf(autoscalingv1.SchemeGroupVersion, &autoscalingv1.Scale{}, nil)

func (d description) addResource(t *kube.Type) error {
	everywhere := "/" + rootOf(t) + "/" + t.Plural
	collection := everywhere
	if t.Namespaced {
		collection = "/" + rootOf(t) + "/namespaces/{namespace}/" + t.Plural
	}

	model, err := d.addKind(t)
	if err != nil {
		return err
	}

	for _, verb := range t.Verbs() {
		switch verb {
		case "list":
			list := d.addList(t, model)
			d.addOperation(collection, verb, t, list)
			d.addOperation(everywhere, verb, t, list)
		case "create", "deletecollection":
			d.addOperation(collection, verb, t, model)
		default:
			d.addOperation(collection+"/{name}", verb, t, model)
		}
	}

	for name, sub := range t.Subresources {
		shown := t
		verbs := []string{"get", "update", "patch"}
		switch {
		case sub.Serve != nil: // a stream has no schema
			continue
		case sub.Scale != nil:
			shown = scaleType
		case sub.Posted != nil:
			shown = sub.Posted
			verbs = []string{"create"}
		}

		model, err = d.addKind(shown)
		if err != nil {
			return err
		}

		for _, verb := range verbs {
			d.addOperation(collection+"/{name}/"+name, verb, shown, model)
		}
	}

	return nil
}

const (
	// kubectl leaves validation to the server if it finds fieldValidation at the PATCH of a kind.
	writeParameters  = "dryRun fieldManager fieldValidation "
	deleteParameters = "dryRun gracePeriodSeconds:integer propagationPolicy "
	listParameters   = "continue fieldSelector labelSelector limit:integer resourceVersion resourceVersionMatch "
	watchParameters  = "allowWatchBookmarks:boolean sendInitialEvents:boolean timeoutSeconds:integer watch:boolean"
)

// operations has none for a watch, which is a list with parameters.
var operations = map[string]struct {
	method, action string
	code           int
	parameters     string
}{
	"get":              {"get", "get", 200, ""},
	"list":             {"get", "list", 200, listParameters + watchParameters},
	"create":           {"post", "post", 201, writeParameters},
	"update":           {"put", "put", 200, writeParameters},
	"patch":            {"patch", "patch", 200, writeParameters + "force:boolean"},
	"delete":           {"delete", "delete", 200, deleteParameters},
	"deletecollection": {"delete", "deletecollection", 200, deleteParameters + listParameters},
}

var objectMedia = []string{"application/json", "application/yaml"}

func (d description) addOperation(path, verb string, t *kube.Type, model string) {
	how, isKnown := operations[verb]
	if !isKnown {
		return
	}

	parameters := []object{}
	for _, name := range []string{"namespace", "name"} {
		if strings.Contains(path, "{"+name+"}") {
			parameters = append(parameters, d.parameter("path", name))
		}
	}

	for name := range strings.FieldsSeq(how.parameters) {
		parameters = append(parameters, d.parameter("query", name))
	}

	response := object{"description": http.StatusText(how.code)}
	if how.method != "delete" { // that answers with a Status, or with what it has deleted
		d.setContent(response, model, objectMedia)
	}

	operation := object{
		kindExtension:         kindValue(t.GroupVersionKind),
		"x-kubernetes-action": how.action,
		"responses":           object{strconv.Itoa(how.code): response},
	}

	if model, media := d.bodyOf(how.method, t, model); media != nil {
		body := object{"required": how.method != "delete"}
		d.setContent(body, model, media)
		if d.dialect == forV3 {
			operation["requestBody"] = body
		} else {
			body["name"], body["in"] = "body", "body"
			operation["consumes"] = media
			parameters = append(parameters, body)
		}
	}

	operation["parameters"] = parameters
	if d.paths[path] == nil {
		d.paths[path] = object{}
	}

	d.paths[path][how.method] = operation
}

func (d description) bodyOf(method string, t *kube.Type, model string) (_ string, media []string) {
	switch method {
	case "get":
		return "", nil
	case "delete":
		return d.addStruct(reflect.TypeFor[metav1.DeleteOptions]()), objectMedia
	case "patch":
		media = []string{string(types.JSONPatchType), string(types.MergePatchType), string(types.ApplyYAMLPatchType)}
		if t.New != nil {
			media = append(media, string(types.StrategicMergePatchType))
		}
		return d.addStruct(reflect.TypeFor[metav1.Patch]()), media
	}

	return model, objectMedia
}

// parameter takes "name:type", or the name of a string.
func (d description) parameter(in, nameAndType string) object {
	name, valueType, _ := strings.Cut(nameAndType, ":")
	p := object{"type": cmp.Or(valueType, "string")}
	if d.dialect == forV3 {
		p = object{"schema": p}
	}

	p["name"], p["in"] = name, in
	if in == "path" {
		p["required"] = true
	}

	return p
}

func (d description) setContent(message object, model string, media []string) {
	reference := object{"$ref": d.pointerTo(model)}
	content := object{}
	if d.dialect == forV2 {
		message["schema"] = reference
		return
	}

	for _, name := range media {
		content[name] = object{"schema": reference}
	}

	message["content"] = content
}
