package kube

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Object is one decoded manifest of a kind that [Kinds] lists, or a foreign policy. An Object is immutable and cheap to
// copy. Its JSON form is the manifest as it was given, which for a Secret includes the private key.
type Object struct{ decoded *object }

// object is the content of an Object.
type object struct {
	objectID
	key         string
	generation  int64
	created     time.Time // zero if the manifest does not say
	labels      map[string]string
	annotations map[string]string
	body        any    // the kind's spec with defaults; if err is set, the part of it that could be decoded
	manifest    []byte // compact JSON
	err         error
	remains     routeRemains // of an invalid route
}

// objectID identifies an object. Its namespace is empty if the kind has none.
type objectID struct{ kind, namespace, name string }

func (id objectID) qualifiedName() string {
	if id.namespace == "" {
		return id.name
	}
	return id.namespace + "/" + id.name
}

// String is the object's name in messages: "HTTPRoute shop/web".
func (id objectID) String() string { return strings.TrimSpace(id.kind + " " + id.qualifiedName()) }

// Key returns the key of an object: "HTTPRoute/shop/web", or "GatewayClass/public" if namespace is empty.
func Key(kind, namespace, name string) string {
	return kind + "/" + objectID{kind, namespace, name}.qualifiedName()
}

func (o Object) content() *object {
	if o.decoded == nil {
		return &object{err: &clusterparts.FieldError{Object: "kube.Object", Reason: "is empty; must come from Decode"}}
	}
	return o.decoded
}

// Key returns kind/namespace/name, or kind/name for a kind without namespaces. The key of the zero Object is empty.
func (o Object) Key() string { return o.content().key }

// Kind returns the object's kind, such as "HTTPRoute".
func (o Object) Kind() string { return o.content().kind }

// Namespace returns the object's namespace: "default" if the manifest names none, and "" for a kind without namespaces.
func (o Object) Namespace() string { return o.content().namespace }

// Name returns metadata.name.
func (o Object) Name() string { return o.content().name }

// Label returns the value of a label, or "".
func (o Object) Label(key string) string { return o.content().labels[key] }

// Annotation returns the value of an annotation, or "".
func (o Object) Annotation(key string) string { return o.content().annotations[key] }

// Err returns the error that [Decode] returned with the object.
func (o Object) Err() error { return o.content().err }

// MarshalJSON returns the manifest, or Err if the object is invalid.
func (o Object) MarshalJSON() ([]byte, error) {
	if err := o.Err(); err != nil {
		return nil, err
	}
	return bytes.Clone(o.decoded.manifest), nil
}

// UnmarshalJSON is [Decode], and leaves o unchanged if there is an error.
func (o *Object) UnmarshalJSON(data []byte) error {
	decoded, err := Decode(data)
	if err == nil {
		*o = decoded
	}
	return err
}

// hasContentOf reports whether two valid objects differ at most in what is not read, such as their status.
func (o *object) hasContentOf(other *object) bool {
	return bytes.Equal(o.manifest, other.manifest) ||
		o.generation == other.generation && o.created.Equal(other.created) &&
			maps.Equal(o.labels, other.labels) && maps.Equal(o.annotations, other.annotations) &&
			reflect.DeepEqual(o.body, other.body)
}

// compareAge puts the older object first, and then goes by namespace/name. An object without a creation time is the
// youngest.
func compareAge(a, b *object) int {
	if a.created.IsZero() != b.created.IsZero() {
		return b.created.Compare(a.created)
	}
	if byTime := a.created.Compare(b.created); byTime != 0 {
		return byTime
	}
	return cmp.Or(strings.Compare(a.key[len(a.kind):], b.key[len(b.kind):]), strings.Compare(a.kind, b.kind))
}

const (
	gatewayGroup = routespec.GatewayGroup

	kindGatewayClass     = "GatewayClass"
	kindGateway          = "Gateway"
	kindListenerSet      = "ListenerSet"
	kindHTTPRoute        = "HTTPRoute"
	kindGRPCRoute        = "GRPCRoute"
	kindTLSRoute         = "TLSRoute"
	kindTCPRoute         = "TCPRoute"
	kindUDPRoute         = "UDPRoute"
	kindReferenceGrant   = "ReferenceGrant"
	kindBackendTLSPolicy = "BackendTLSPolicy"
	kindIngressClass     = "IngressClass"
	kindIngress          = "Ingress"
	kindSecret           = "Secret"
	kindConfigMap        = "ConfigMap"
	kindNamespace        = "Namespace"
	kindService          = "Service"
)

// kindSchema says how a kind is decoded.
type kindSchema struct {
	apiVersions   []string
	clusterScoped bool
	decodeBody    func(data []byte, root routespec.Field) (*metadata, any)
}

// specSchema returns the schema of one of routespec.Kinds, whose spec has the type S.
func specSchema[S any, P specPointer[S]](kind string) kindSchema {
	k := routespec.Kinds[kind]
	return kindSchema{k.APIVersions, k.ClusterScoped, decodeSpec[S, P]}
}

type specPointer[S any] interface {
	*S
	routespec.Spec
}

var schemas = map[string]kindSchema{
	kindGatewayClass:     specSchema[routespec.GatewayClass](kindGatewayClass),
	kindGateway:          specSchema[routespec.Gateway](kindGateway),
	kindListenerSet:      specSchema[routespec.ListenerSet](kindListenerSet),
	kindHTTPRoute:        specSchema[routespec.HTTPRoute](kindHTTPRoute),
	kindGRPCRoute:        specSchema[routespec.GRPCRoute](kindGRPCRoute),
	kindTLSRoute:         specSchema[routespec.TLSRoute](kindTLSRoute),
	kindTCPRoute:         specSchema[routespec.StreamRoute](kindTCPRoute),
	kindUDPRoute:         specSchema[routespec.StreamRoute](kindUDPRoute),
	kindReferenceGrant:   specSchema[routespec.ReferenceGrant](kindReferenceGrant),
	kindBackendTLSPolicy: specSchema[routespec.BackendTLSPolicy](kindBackendTLSPolicy),
	kindIngressClass:     specSchema[routespec.IngressClass](kindIngressClass),
	kindIngress:          specSchema[routespec.Ingress](kindIngress),
	kindSecret:           {[]string{"v1"}, false, decodeSecret},
	kindConfigMap:        {[]string{"v1"}, false, decodeConfigMap},
	kindNamespace:        {[]string{"v1"}, true, decodeNamespace},
}

// Kinds returns the kinds that [Decode] reads, in alphabetical order.
func Kinds() []string { return slices.Sorted(maps.Keys(schemas)) }

// Decode strictly decodes one JSON manifest, and applies the defaults and the validation of the API server. Decode
// reads every API version that Gateway API 1.7 serves, with the fields of the experimental channel. The manifest's
// status is not read.
//
// An object of another kind is taken as a foreign policy if its spec.targetRef, targetRefs or targetSelectors lead to a
// Gateway, a route, an Ingress or a Service. Its Kind then includes its group: "SecurityPolicy.gateway.envoyproxy.io".
//
// The error joins a [*clusterparts.FieldError] for each invalid field. If the kind is known, Decode still returns an
// Object. Pass that Object to [Controller.SetObject] like any other, so that the error shows in the status while the
// last valid value is served.
func Decode(data []byte) (Object, error) { return DecodeAs("", "", data) }

// DecodeAs is [Decode] for an item of a typed list, such as a SecretList. DecodeAs assumes apiVersion and kind if the
// item has neither.
func DecodeAs(apiVersion, kind string, data []byte) (Object, error) {
	given, faults := manifest.Kind(data)
	errs := validation.FieldErrors{Object: "manifest", Faults: faults}

	typ := cmp.Or(given, manifest.TypeMeta{APIVersion: apiVersion, Kind: kind})
	schema, known := schemas[typ.Kind]
	if len(faults) == 0 && !known {
		if policy := decodeForeignPolicy(data, given, typ); policy != nil {
			return Object{policy}, nil
		}
		errs.Addf("kind", "is %q; must be one of %s", typ.Kind, strings.Join(Kinds(), ", "))
	}

	if len(errs.Faults) > 0 {
		return Object{}, errs.Err()
	}

	root := routespec.NewRoot(typ.APIVersion, &errs.Faults, dataplane{})
	routespec.RequireOneOf(root.Child("apiVersion"), typ.APIVersion, schema.apiVersions...)
	meta, body := schema.decodeBody(data, root)
	meta.validate(root.Child("metadata"), schema.clusterScoped)

	o := &object{objectID: objectID{typ.Kind, meta.Namespace, meta.Name}, generation: meta.Generation, body: body}
	o.key = Key(o.kind, o.namespace, o.name)
	o.labels, o.annotations = meta.Labels, meta.Annotations
	if meta.CreationTimestamp != nil {
		o.created = *meta.CreationTimestamp
	}

	errs.Object = o.String()
	o.err = errs.Err()
	if o.err == nil {
		o.manifest = compactManifest(data, given, typ)
	} else {
		o.remains = readRemains(body, data, errs.Faults)
	}

	return Object{o}, o.err
}

// compactManifest copies a valid manifest without its spaces, and adds the type if it was only implied.
func compactManifest(data []byte, given, typ manifest.TypeMeta) []byte {
	var compact bytes.Buffer
	if given == typ {
		_ = json.Compact(&compact, data) // it has been parsed before
		return bytes.Clone(compact.Bytes())
	}

	var members map[string]json.RawMessage
	_ = json.Unmarshal(data, &members)
	members["apiVersion"], _ = json.Marshal(typ.APIVersion)
	members["kind"], _ = json.Marshal(typ.Kind)
	typed, _ := json.Marshal(members)
	return typed
}

// metadata is Kubernetes' ObjectMeta, with the generation that conditions must quote.
type metadata struct {
	Generation int64 `json:"generation"`
	manifest.Meta
}

func (m *metadata) validate(f routespec.Field, clusterScoped bool) {
	f.Child("name").Check(manifest.DNSSubdomain(m.Name))
	if m.Generation < 0 {
		f.Child("generation").Refuse("must not be negative")
	}

	if clusterScoped {
		m.Namespace = "" // as the API server does
	} else {
		m.Namespace = cmp.Or(m.Namespace, "default")
		f.Child("namespace").Check(manifest.DNSLabel(m.Namespace))
	}

	routespec.ValidateLabels(f.Child("labels"), m.Labels)
}

// decodeSpec decodes a kind whose content is its spec.
func decodeSpec[S any, P specPointer[S]](data []byte, root routespec.Field) (*metadata, any) {
	var document struct {
		manifest.TypeMeta
		Metadata metadata        `json:"metadata"`
		Spec     *S              `json:"spec"`
		Status   manifest.Unread `json:"status"`
	}

	root.DecodeStrictly(data, &document)
	if document.Spec == nil {
		root.Child("spec").Refuse("is required")
		root.MarkUndecoded("spec")
		document.Spec = new(S)
	}

	root.Child("spec").Validate(P(document.Spec))
	return &document.Metadata, document.Spec
}

func indexPath(path string, i int) string { return routespec.IndexPath(path, i) }
