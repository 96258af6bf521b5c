package workload

import (
	"cmp"
	"encoding/json"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler"
)

// manifestReader takes a manifest apart. Reading a field removes it, so whatever is left at the end is unread: no field
// can be dropped in silence, not even one of a later Kubernetes.
type manifestReader struct {
	*validator
	root                  jsonObject
	version, kind         string
	namespace, name       string
	labels, annotations   map[string]string
	exported              bool // it has a UID, so an API server has added to it
	whole                 bool // false in the first reading: see manifest_first.go
	hasStandIns           bool // see manifest_standins.go
	opened                []jsonObject
	unread                []string
	upToRunner            []string          // see markUpToRunner
	needNamespaces        []string          // the fields that take effect only where pods have network namespaces
	nearMisses            []manifest.Fault  // see noteNearMisses
	pathsOfConvertedField map[string]string // by the path that validation gives to the converted field
}

// jsonObject is an object within a manifest. One that is absent has nil fields, and reads as empty.
type jsonObject struct {
	r      *manifestReader
	path   string
	fields map[string]any
	missed *[]string // the fields that were looked for in vain
}

// openManifest reads what all kinds have. versions has the API versions of each kind that the caller takes.
func openManifest(data []byte, versions map[string][]string) (*manifestReader, error) {
	r := &manifestReader{validator: newValidator("Manifest", ""), pathsOfConvertedField: map[string]string{}}
	var doc map[string]any

	r.Faults = manifest.Decode(data, &doc)
	if len(r.Faults) > 0 {
		return nil, r.Err()
	}

	r.root = r.openObject("", doc)
	r.version = r.root.takeString("apiVersion")
	r.kind = r.root.takeString("kind")
	if allowed, known := versions[r.kind]; !known {
		r.AddAs(manifest.Unsupported, "kind", "is %q; must be one of %q", r.kind, slices.Sorted(maps.Keys(versions)))
	} else if !slices.Contains(allowed, r.version) {
		r.Addf("apiVersion", "is %q; a %s must have %s", r.version, r.kind, strings.Join(allowed, " or "))
	}

	meta := r.root.takeObject("metadata")
	r.namespace = cmp.Or(meta.takeString("namespace"), "default")
	r.name = meta.takeString("name")
	r.Object = cmp.Or(r.kind, "Manifest") + " " + r.namespacedName()
	if r.name == "" {
		r.AddAs(manifest.Required, "metadata.name", "is required")
	} else {
		r.Check("metadata.name", manifest.DNSSubdomain(r.name))
	}

	r.Check("metadata.namespace", manifest.DNSLabel(r.namespace))
	if len(r.Faults) > 0 {
		return nil, r.Err()
	}

	r.hasStandIns = takeStandInsLabel(meta.fields)
	if r.hasStandIns {
		putStandIns(r.kind, doc)
	}

	r.labels = meta.takeLabels("labels")
	r.annotations = meta.takeStringMap("annotations")
	r.exported = meta.takeString("uid") != ""
	if r.exported {
		meta.dropFields("finalizers")
	}

	meta.dropFields("generateName", "selfLink", "resourceVersion", "generation", "creationTimestamp",
		"deletionTimestamp",
		"deletionGracePeriodSeconds", "managedFields")
	r.root.dropFields("status")
	r.pathsOfConvertedField["name"] = "metadata.name"
	return r, nil
}

func (r *manifestReader) namespacedName() string { return r.namespace + "/" + r.name }

func (r *manifestReader) openObject(path string, value any) jsonObject {
	o := jsonObject{r, path, expectJSON[map[string]any](r, path, value, "an object"), new([]string)}
	if o.isPresent() {
		r.opened = append(r.opened, o)
	}
	return o
}

// finishReading returns the paths of the unread fields, sorted. If reading found no fault, it validates the result and
// reports its faults under the manifest's paths.
func (r *manifestReader) finishReading(validate func() error) ([]string, error) {
	for _, o := range r.opened {
		o.refuseMisspellings()
	}

	r.Faults = append(r.Faults, r.nearMisses...)
	if len(r.Faults) == 0 {
		r.AddErrors("", validate())
		for i, f := range r.Faults {
			r.Faults[i].Path = r.findSourcePath(f.Path)
		}
	}

	slices.SortStableFunc(r.Faults, func(a, b manifest.Fault) int { return strings.Compare(a.Path, b.Path) })
	// The first is the cause.
	r.Faults = slices.CompactFunc(r.Faults, func(a, b manifest.Fault) bool { return a.Path == b.Path })
	for _, o := range r.opened {
		for name, value := range o.fields {
			if !isNullOrEmptyList(value) {
				r.unread = append(r.unread, o.pathOf(name))
			}
		}
	}

	slices.Sort(r.unread)
	return slices.Compact(r.unread), r.Err()
}

// refuseMisspellings reports the unread fields that are one slip away from a missing one. To take "replica: 3" as an
// unknown field would scale the set down to the default.
func (o jsonObject) refuseMisspellings() {
	for name := range o.fields {
		i := slices.IndexFunc(*o.missed, func(wanted string) bool { return manifest.IsNearMiss(name, wanted) })
		if i >= 0 {
			o.r.Add(o.pathOf(name), describeNearMiss((*o.missed)[i]))
		}
	}
}

// noteNearMisses records the fields that are one slip away from a wanted one that is missing. Unlike those of
// refuseMisspellings, these leave a set valid and are refused only when it is written, since stored rows may have them.
// That is the way to treat each field that the reader learns.
func (r *manifestReader) noteNearMisses(path string, fields map[string]any, wanted ...string) {
	for name := range fields {
		i := slices.IndexFunc(wanted, func(w string) bool { return manifest.IsNearMiss(name, w) && fields[w] == nil })
		if i >= 0 {
			r.nearMisses = append(r.nearMisses, manifest.Fault{
				Path:   joinPath(path, name),
				Reason: describeNearMiss(wanted[i]),
			})
		}
	}
}

func describeNearMiss(wanted string) string {
	return manifest.UnknownField + "; did you mean " + wanted + "?"
}

// findSourcePath returns the field that a converted field, or the nearest one around it, was made from.
func (r *manifestReader) findSourcePath(converted string) string {
	for ; converted != ""; converted = parentPath(converted) {
		if path, ok := r.pathsOfConvertedField[converted]; ok {
			return path
		}
	}
	return ""
}

func isNullOrEmptyList(value any) bool {
	list, isList := value.([]any)
	return value == nil || isList && len(list) == 0
}

// expectJSON returns a value as a T. Null gives the zero value, and another type also a fault.
func expectJSON[T any](r *manifestReader, path string, value any, what string) T {
	v, ok := value.(T)
	if f, isFloat := value.(float64); !ok && isFloat {
		r.Addf(path, "is %s; must be %s", manifest.FormatFloat(f), what)
	} else if !ok && value != nil {
		r.Addf(path, "is %.40s; must be %s", encodeTree(value), what)
	}
	return v
}

// takeAs is expectJSON for a field, which it removes. It builds the field's path only for a fault.
func takeAs[T any](o jsonObject, name, what string) T {
	value := o.takeValue(name)
	if v, ok := value.(T); ok || value == nil {
		return v
	}
	return expectJSON[T](o.r, o.pathOf(name), value, what)
}

// encodeTree encodes decoded JSON again, with sorted keys.
func encodeTree(value any) []byte { return manifest.AppendJSON(nil, value) }

func joinPath(path, name string) string {
	if path == "" {
		return name
	}
	return path + "." + name
}

func indexPath(list string, i int) string { return list + "[" + strconv.Itoa(i) + "]" }

func (o jsonObject) pathOf(name string) string { return joinPath(o.path, name) }

func (o jsonObject) isPresent() bool { return o.fields != nil }

func (o jsonObject) peekValue(name string) any {
	value := o.fields[name]
	if value == nil && len(o.fields) > 0 {
		*o.missed = append(*o.missed, name)
	}
	return value
}

func (o jsonObject) hasField(name string) bool { return o.peekValue(name) != nil }

func (o jsonObject) takeValue(name string) any {
	value := o.peekValue(name)
	delete(o.fields, name)
	return value
}

// dropFields removes fields that ask for nothing.
func (o jsonObject) dropFields(names ...string) {
	for _, name := range names {
		delete(o.fields, name)
	}
}

// dropIfEqual removes a field that asks for what happens anyway. With another value it stays unread.
func (o jsonObject) dropIfEqual(name string, value any) {
	if given, has := o.fields[name]; has && string(encodeTree(given)) == string(encodeTree(value)) {
		delete(o.fields, name)
	}
}

func (o jsonObject) markUnread(name string) { o.r.unread = append(o.r.unread, o.pathOf(name)) }

func (o jsonObject) markNeedsNamespaces(name string) {
	o.r.needNamespaces = append(o.r.needNamespaces, o.pathOf(name))
}

// convertsTo records which field of the result the named field becomes, for the paths of faults.
func (o jsonObject) convertsTo(name, converted string) {
	o.r.pathsOfConvertedField[converted] = o.pathOf(name)
}

func (o jsonObject) requireFields(names ...string) {
	for _, name := range names {
		if value := o.fields[name]; isNullOrEmptyList(value) || value == "" {
			o.r.AddAs(manifest.Required, o.pathOf(name), "is required")
		}
	}
}

func (o jsonObject) takeObject(name string) jsonObject {
	return o.r.openObject(o.pathOf(name), o.takeValue(name))
}

// takeUnion reads an object that has one of several members. Without any, name is "".
func (o jsonObject) takeUnion(names ...string) (name string, member jsonObject) {
	for _, given := range names {
		if o.hasField(given) && name != "" {
			o.r.Addf(o.pathOf(given), "must be absent with %s", name)
		} else if o.hasField(given) {
			name = given
			member = o.takeObject(given)
		}
	}
	return name, member
}

// takeList returns the elements of a list with their paths.
func (o jsonObject) takeList(name string) (paths []string, values []any) {
	values = takeAs[[]any](o, name, "a list")
	if len(values) == 0 {
		return nil, values
	}

	list := o.pathOf(name)
	paths = make([]string, len(values))
	for i := range values {
		paths[i] = indexPath(list, i)
	}

	return paths, values
}

func (o jsonObject) takeObjects(name string) (all []jsonObject) {
	paths, values := o.takeList(name)
	all = slices.Grow(all, len(values))
	for i, value := range values {
		all = append(all, o.r.openObject(paths[i], value))
	}
	return all
}

func (o jsonObject) takeStrings(name string) (all []string) {
	paths, values := o.takeList(name)
	for i, value := range values {
		all = append(all, expectJSON[string](o.r, paths[i], value, "a string"))
	}
	return all
}

func (o jsonObject) takeString(name string) string {
	return takeAs[string](o, name, "a string")
}

func (o jsonObject) takeBool(name string) bool {
	return takeAs[bool](o, name, "true or false")
}

// takeOneOf reads a string with few values, of which the first is the default.
func takeOneOf[S ~string](o jsonObject, name string, allowed ...S) S {
	s := S(o.takeString(name))
	checkOneOf(o.r.validator, o.pathOf(name), s, allowed...)
	return cmp.Or(s, allowed[0])
}

func (o jsonObject) takeInt(name string, byDefault, low, high int) int {
	if !o.hasField(name) {
		return byDefault
	}
	n := takeAs[int64](o, name, "a whole number")
	if n < int64(low) || n > int64(high) {
		o.r.Addf(o.pathOf(name), "is %d; must be %d to %d", n, low, high)
		return byDefault
	}
	return int(n)
}

// takeCount is takeInt for a field of Set in which none is negative, since 0 stands for the default.
func (o jsonObject) takeCount(name string, byDefault, high int) int {
	return cmp.Or(o.takeInt(name, byDefault, 0, high), -1)
}

func (o jsonObject) takeSeconds(name string, byDefault int) time.Duration {
	return time.Duration(o.takeInt(name, byDefault, 0, math.MaxInt32)) * time.Second
}

// takeTimeLimit is for a duration in which 0 stands for an absent field. A limit of no time becomes the shortest there
// is.
func (o jsonObject) takeTimeLimit(name string) time.Duration {
	if !o.hasField(name) {
		return 0
	}
	seconds := takeAs[int64](o, name, "a whole number")
	if seconds < 0 {
		o.r.Addf(o.pathOf(name), "is %d; must not be negative", seconds)
	}
	return max(time.Duration(min(seconds, int64(maxDuration/time.Second)))*time.Second, 1)
}

func (o jsonObject) takeAmount(name string, byDefault Amount, maxPercent int) Amount {
	a := byDefault
	if err := a.UnmarshalJSON(encodeTree(o.takeValue(name))); err != nil {
		o.r.Add(o.pathOf(name), err.Error())
	}
	o.r.checkAmount(o.pathOf(name), a, maxPercent)
	return a
}

func (o jsonObject) takeStringMap(name string) map[string]string {
	var all map[string]string
	for key, value := range takeAs[map[string]any](o, name, "an object") {
		if all == nil {
			all = map[string]string{}
		}

		text, isText := value.(string)
		if !isText {
			text = expectJSON[string](o.r, joinPath(o.pathOf(name), key), value, "a string")
		}

		all[key] = text
	}
	return all
}

func (o jsonObject) takeLabels(name string) clusterparts.Labels {
	labels := clusterparts.Labels(o.takeStringMap(name))
	if err := labels.Validate(); err != nil {
		o.r.Add(o.pathOf(name), err.Error())
	}
	return labels
}

// takeSelector returns nil if the field is absent or invalid.
func (o jsonObject) takeSelector(name string) (s *clusterparts.Selector) {
	if value := o.takeValue(name); value != nil {
		if !o.r.decodeKnownFields(o.pathOf(name), value, func(data []byte) error { return json.Unmarshal(data, &s) }) {
			return nil
		}
	}
	return s
}

// takeQuantity returns a quantity in the units of a resource, or 0 if it is absent.
func (o jsonObject) takeQuantity(name, resource string) int64 {
	if !o.hasField(name) {
		return 0
	}

	n, err := scheduler.ParseQuantity(resource, quantityText(o.takeValue(name)))
	if err != nil {
		o.r.Add(o.pathOf(name), err.Error())
	} else if n < 0 {
		o.r.Add(o.pathOf(name), "must not be negative")
	}

	return n
}

// quantityText returns a quantity, which may be written as a string or as a number.
func quantityText(value any) string {
	if text, ok := value.(string); ok {
		return text
	}
	return string(encodeTree(value))
}

// decodeKnownFields gives a value to one of the parts' strict decoders. The fields that it does not know become unread.
func (r *manifestReader) decodeKnownFields(path string, value any, decode func([]byte) error) bool {
	for {
		var found validator
		found.AddErrors("", decode(encodeTree(value)))
		if len(found.Faults) == 0 {
			return true
		}

		removed := manifest.DropUnknown(value, found.Faults)
		for _, f := range removed {
			f.Path = joinPath(path, f.Path)
			r.unread = append(r.unread, f.Path)
			if f.IsNearMiss() {
				r.nearMisses = append(r.nearMisses, f)
			}
		}

		if len(removed) > 0 {
			continue
		}

		for _, f := range found.Faults {
			r.AddAt(strings.TrimSuffix(joinPath(path, f.Path), "."), f)
		}

		return false
	}
}
