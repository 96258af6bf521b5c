package rest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"reflect"
	"strings"

	goyaml "go.yaml.in/yaml/v2"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/runtime"
	kjson "sigs.k8s.io/json"
	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/pasted"
	"github.com/clusterparts/clusterparts/internal/pasted/pastedyaml"
)

// maxBodyBytes is Kubernetes' limit.
const maxBodyBytes = 3 << 20

func (c *call) parseWriteOptions() error {
	query := c.q.Query
	opts := metav1.CreateOptions{
		DryRun:          query["dryRun"],
		FieldManager:    query.Get("fieldManager"),
		FieldValidation: query.Get("fieldValidation"),
	}
	if errs := metavalidation.ValidateCreateOptions(&opts); len(errs) > 0 {
		return badRequest("%v", errs.ToAggregate())
	}

	c.opts.DryRun = len(opts.DryRun) > 0
	c.opts.FieldManager = opts.FieldManager
	c.opts.FieldValidation = opts.FieldValidation
	return nil
}

func (c *call) readBody() (media string, data []byte, err error) {
	if c.r.ContentLength > maxBodyBytes {
		return "", nil, apierrors.NewRequestEntityTooLargeError(fmt.Sprint("limit is ", maxBodyBytes))
	}
	media, _, _ = mime.ParseMediaType(cmp.Or(c.r.Header.Get("Content-Type"), "application/json")) // "" is not supported
	data, err = io.ReadAll(http.MaxBytesReader(c.w, c.r.Body, maxBodyBytes))
	return media, data, err
}

func errMediaType(media string, accepted ...string) error {
	return kube.NewError(http.StatusUnsupportedMediaType, metav1.StatusReasonUnsupportedMediaType,
		"the body of the request is %.80q; accepted media types include: %s", media, strings.Join(accepted, ", "))
}

// decodeBody also returns a complaint for each field that is there twice. newValue may be nil.
func decodeBody(
	media string, data []byte, newValue func() runtime.Object,
) (o *kube.Object, complaints []string, err error) {
	switch {
	case media == "application/json":
		o, complaints, err = decodeJSON(data)
		err = pasted.ExplainJSON(data, err)
	case media == "application/yaml":
		o, complaints, err = decodeYAML(data)
		if err != nil { // what Kubernetes accepts must pass
			err = pastedyaml.Check(data, err)
		}
	case media == runtime.ContentTypeProtobuf && newValue != nil:
		o, err = decodeProtobuf(data, newValue())
	default:
		return nil, nil, errMediaType(media, "application/json", "application/yaml")
	}

	if err != nil {
		return nil, nil, badRequest("the body cannot be decoded: %.1000v", err)
	}

	return o, complaints, nil
}

func decodeJSON(data []byte) (o *kube.Object, complaints []string, _ error) {
	o = &kube.Object{}
	duplicates, err := kjson.UnmarshalStrict(data, &o.Object, kjson.DisallowDuplicateFields)
	for _, d := range duplicates {
		complaints = append(complaints, d.Error())
	}

	switch {
	case err != nil:
	case o.Object == nil:
		err = errors.New("it is no object")
	case countItems(o.Object) > maxItems:
		err = errTooManyItems
	default:
		err = kube.CheckDepth(o.Object)
	}

	return o, complaints, err
}

func decodeYAML(data []byte) (_ *kube.Object, complaints []string, _ error) {
	if json.Valid(data) {
		if o, duplicates, err := decodeJSON(data); len(duplicates) == 0 {
			return o, nil, err
		}
	}

	var tree any // in it an alias shares its strings, which JSON would repeat
	if err := goyaml.UnmarshalStrict(data, &tree); err != nil {
		complaints = []string{err.Error()}
		tree = nil
		if goyaml.Unmarshal(data, &tree) != nil {
			return nil, nil, err
		}
	}

	if sizeOfYAML(tree) > maxBodyBytes {
		return nil, nil, fmt.Errorf("with its aliases it has more than %d bytes", maxBodyBytes)
	}

	converted, err := yaml.YAMLToJSON(data)
	if err != nil {
		return nil, nil, err
	}

	o, _, err := decodeJSON(converted)
	return o, complaints, err
}

func sizeOfYAML(value any) (size int64) {
	switch v := value.(type) {
	case string:
		size = int64(len(v))
	case []any:
		for _, item := range v {
			size += sizeOfYAML(item)
		}
	case map[any]any:
		for key, member := range v {
			size += sizeOfYAML(key) + sizeOfYAML(member)
		}
	}

	return size + 1
}

func decodeProtobuf(data []byte, into runtime.Object) (*kube.Object, error) {
	var envelope runtime.Unknown
	message, isMessage := into.(interface{ Unmarshal([]byte) error })
	data, hasMagic := bytes.CutPrefix(data, []byte("k8s\x00"))
	if !hasMagic || !isMessage || envelope.Unmarshal(data) != nil {
		return nil, errors.New("it is not Kubernetes' protobuf")
	}

	// Count first, since decoding allocates a struct for each message.
	if err := new(messageCount).add(envelope.Raw, reflect.TypeOf(into).Elem(), 0); err != nil {
		return nil, err
	}
	if err := message.Unmarshal(envelope.Raw); err != nil {
		return nil, err
	}

	into.GetObjectKind().SetGroupVersionKind(envelope.GroupVersionKind())
	members, err := kube.ToMembers(into)
	if err != nil {
		return nil, err
	}

	return &kube.Object{Object: members}, kube.CheckDepth(members)
}

// readObject returns the body, normalized.
func (c *call) readObject(t *kube.Type) (*kube.Object, error) {
	media, data, err := c.readBody()
	if err != nil {
		return nil, err
	}

	if o := decodeFlawless(t, media, data); o != nil {
		return o, c.placeObject(o)
	}

	o, complaints, err := decodeBody(media, data, t.New)
	if err != nil {
		return nil, err
	}

	return o, c.normalizeObject(t, o, complaints)
}

// decodeFlawless normalizes a body in one pass instead of three. It returns nil if there might be anything to say about
// it.
func decodeFlawless(t *kube.Type, media string, data []byte) *kube.Object {
	isWithinLimits := len(data) <= maxItems &&
		bytes.Count(data, []byte("{"))+bytes.Count(data, []byte("[")) < kube.MaxDepth
	if t.SetDefaults == nil || media != "application/json" || !isWithinLimits || !bytes.HasPrefix(data, []byte("{")) {
		return nil
	}

	value := t.New()
	complaints, err := kjson.UnmarshalStrict(data, value)
	if err != nil || len(complaints) > 0 {
		return nil
	}

	t.SetDefaults(value)
	o := kube.From(value)

	apiVersion := t.GroupVersion().String()
	if o.Object == nil || cmp.Or(o.GetKind(), t.Kind) != t.Kind || cmp.Or(o.GetAPIVersion(), apiVersion) != apiVersion {
		return nil
	}

	o.SetGroupVersionKind(t.GroupVersionKind)
	return o
}

// wrongShapeError marks the refusal of an object whose fields do not fit its kind.
type wrongShapeError struct{ error }

func (e wrongShapeError) Unwrap() error { return e.error }

func (c *call) normalizeObject(t *kube.Type, o *kube.Object, duplicates []string) error {
	apiVersion := t.GroupVersion().String()
	if cmp.Or(o.GetKind(), t.Kind) != t.Kind || cmp.Or(o.GetAPIVersion(), apiVersion) != apiVersion && t == c.t {
		return badRequest("the body is a %.80s of %.80s; must be a %s of %s",
			o.GetKind(), o.GetAPIVersion(), t.Kind, apiVersion)
	}
	if c.Registry.IsForTests && t.New == nil && (o.GetKind() == "" || o.GetAPIVersion() == "") {
		return badRequest("a custom resource must have its kind and its apiVersion")
	}

	if countItems(o.Object) > maxItems { // after a patch
		return badRequest("the object cannot be decoded: %v", errTooManyItems)
	}

	o.SetGroupVersionKind(t.GroupVersionKind)
	complaints, err := t.NormalizeFor(c.opts, o)
	for i, path := range complaints {
		complaints[i] = fmt.Sprintf("unknown field %q", path)
	}

	complaints = append(complaints, duplicates...)
	switch c.opts.FieldValidation {
	case metav1.FieldValidationStrict:
		if err == nil && len(complaints) > 0 {
			err = errors.New("strict decoding error: " + strings.Join(complaints, ", "))
		}
	case metav1.FieldValidationWarn, "":
		for _, text := range complaints {
			c.opts.Warnings.Addf("%s", text)
		}
	}

	if err != nil {
		return wrongShapeError{
			badRequest("%s in version %q cannot be handled as a %[1]s: %.4000[3]v", t.Kind, t.Version, err),
		}
	}

	return c.placeObject(o)
}

// placeObject checks that the object is the one that the path names, and gives it that namespace.
func (c *call) placeObject(o *kube.Object) error {
	needsName := c.Registry.IsForTests && c.q.Verb != "create"

	switch name, namespace := o.GetName(), o.GetNamespace(); {
	case c.name.Name != "" && (name != "" || needsName) && name != c.name.Name:
		return badRequest("the name of the object (%.300s) does not match the name on the URL (%s)", name, c.name.Name)
	case c.t.Namespaced && namespace != "" && namespace != c.name.Namespace:
		return badRequest("the namespace of the provided object does not match the namespace sent on the request")
	}

	if o.Object["metadata"] == nil {
		o.Object["metadata"] = map[string]any{}
	}

	o.SetNamespace(c.name.Namespace)
	return nil
}

func (c *call) readDeleteOptions() (how metav1.DeleteOptions, _ error) {
	media, data, err := c.readBody()
	if err != nil {
		return how, err
	}

	if len(data) == 0 || string(data) == "null" { // generated clients send that for no options
		err = metav1.Convert_url_Values_To_v1_DeleteOptions(&c.q.Query, &how, nil)
	} else {
		o, _, undecodable := decodeBody(media, data, func() runtime.Object { return &metav1.DeleteOptions{} })
		if undecodable != nil {
			return how, undecodable
		}
		how, err = c.decodeDeleteOptions(o)
	}

	if err != nil {
		return how, badRequest("DeleteOptions: %v", err)
	}

	return how, nil
}

// decodeDeleteOptions takes from the query what the body does not say. A policy that was dropped would delete what is
// to be orphaned.
func (c *call) decodeDeleteOptions(body *kube.Object) (how metav1.DeleteOptions, _ error) {
	if kind := body.GetKind(); c.Registry.IsForTests && kind != "" && kind != "DeleteOptions" {
		return how, fmt.Errorf("the body is a %.80s", kind)
	}

	unknown, err := kube.DecodeStrictly(kube.Encode(body.Object), &how)
	for _, path := range unknown {
		c.opts.Warnings.Addf("unknown field %q", path)
	}
	if err != nil {
		return how, err
	}

	var inQuery metav1.DeleteOptions
	if err := metav1.Convert_url_Values_To_v1_DeleteOptions(&c.q.Query, &inQuery, nil); err != nil {
		return how, err
	}

	how.GracePeriodSeconds = cmp.Or(how.GracePeriodSeconds, inQuery.GracePeriodSeconds)
	//nolint:staticcheck // old clients send OrphanDependents
	if how.PropagationPolicy == nil && how.OrphanDependents == nil {
		how.PropagationPolicy = inQuery.PropagationPolicy
		how.OrphanDependents = inQuery.OrphanDependents
	}

	return how, nil
}
