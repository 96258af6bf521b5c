package manifest

import (
	"encoding"
	"encoding/json"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	k8sjson "sigs.k8s.io/json"
)

// findAllFaults compares a JSON document with the type of into, returns every mismatch, and decodes the rest. It is
// slow, so it runs only after strict decoding has failed.
func findAllFaults(data []byte, into any) []Fault {
	var in inspector
	doc, parsed := in.inspectDocument(data, reflect.TypeOf(into).Elem())
	if !parsed {
		return in.faults
	}

	if rest, err := json.Marshal(doc); err == nil {
		clean := reflect.New(reflect.TypeOf(into).Elem())
		if k8sjson.UnmarshalCaseSensitivePreserveInts(rest, clean.Interface()) == nil {
			reflect.ValueOf(into).Elem().Set(clean.Elem())
		}
	}

	return in.faults
}

// CheckFields returns the faults that [Decode] would find for the struct type t, if each type within t were replaced
// by the result of replace. A caller can so leave out the rules of types that decode themselves.
func CheckFields(data []byte, t reflect.Type, replace func(reflect.Type) reflect.Type) []Fault {
	if fault := requireObject(data); fault != nil {
		return []Fault{*fault}
	}

	in := inspector{replace: replace}
	in.inspectDocument(data, t)
	return in.faults
}

// inspectDocument records the faults of a document in the order of their paths, and returns its valid parts.
func (in *inspector) inspectDocument(data []byte, t reflect.Type) (doc any, parsed bool) {
	dups, err := k8sjson.UnmarshalStrict(data, &doc, k8sjson.DisallowDuplicateFields)
	if err != nil {
		fault := syntaxFault(err)
		if fault == nil {
			fault = &Fault{Reason: err.Error()}
		}
		in.faults = append(in.faults, *fault)
		return nil, false
	}

	for _, dup := range dups {
		if fe := k8sjson.FieldError(nil); errors.As(dup, &fe) {
			in.faults.Addf(fe.FieldPath(), "duplicate field")
		}
	}

	in.inspectValue("", doc, t)
	slices.SortStableFunc(in.faults, func(a, b Fault) int { return strings.Compare(a.Path, b.Path) })
	return doc, true
}

type inspector struct {
	faults  Faults
	replace func(reflect.Type) reflect.Type // optional; see CheckFields
}

var (
	rawType  = reflect.TypeFor[json.RawMessage]()
	jsonType = reflect.TypeFor[json.Unmarshaler]()
	textType = reflect.TypeFor[encoding.TextUnmarshaler]()
)

// inspectValue reports whether v can be decoded into type t. It removes invalid members from v.
func (in *inspector) inspectValue(path string, v any, t reflect.Type) (ok bool) {
	if v == nil || t == rawType {
		return true
	}
	if t.Kind() == reflect.Pointer {
		return in.inspectValue(path, v, t.Elem())
	}

	if in.replace != nil {
		t = in.replace(t)
	}
	if p := reflect.PointerTo(t); p.Implements(jsonType) || p.Implements(textType) {
		return in.inspectUnmarshaler(path, v, t)
	}

	switch t.Kind() {
	case reflect.Struct:
		obj, ok := expectType[map[string]any](in, path, v, "an object")
		if ok {
			in.inspectStruct(path, obj, t)
		}
		return ok
	case reflect.Map:
		obj, ok := expectType[map[string]any](in, path, v, "an object")
		for _, k := range slices.Sorted(maps.Keys(obj)) {
			if !in.inspectValue(childPath(path, k), obj[k], t.Elem()) {
				delete(obj, k)
			}
		}
		return ok
	case reflect.Slice:
		list, ok := expectType[[]any](in, path, v, "a list")
		for i := range list {
			if !in.inspectValue(path+"["+strconv.Itoa(i)+"]", list[i], t.Elem()) {
				list[i] = nil // keeps the indexes of the other elements
			}
		}
		return ok
	case reflect.String:
		_, ok = expectType[string](in, path, v, "a string")
	case reflect.Bool:
		_, ok = expectType[bool](in, path, v, "true or false")
	case reflect.Float32, reflect.Float64:
		_, ok = v.(int64)
		if !ok {
			_, ok = expectType[float64](in, path, v, "a number")
		}
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		n, whole := expectType[int64](in, path, v, "a whole number")
		ok = whole && !reflect.Zero(t).OverflowInt(n)
		if whole && !ok {
			in.faults.Addf(path, "%d is out of range: must fit %d bits", n, t.Bits())
		}
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		n, whole := expectType[int64](in, path, v, "a whole number")
		ok = whole && n >= 0 && !reflect.Zero(t).OverflowUint(uint64(n))
		if whole && !ok {
			in.faults.Addf(path, "%d is out of range: must be from 0 and fit %d bits", n, t.Bits())
		}
	default:
		return true
	}

	return ok
}

// expectType returns v as a T, or records a fault.
func expectType[T any](in *inspector, path string, v any, what string) (T, bool) {
	got, ok := v.(T)
	if !ok {
		in.faults.Addf(path, "is %s, must be %s", describeJSONValue(v), what)
	}
	return got, ok
}

func describeJSONValue(v any) string {
	switch v := v.(type) {
	case string:
		return "the string " + strconv.Quote(truncateString(v))
	case bool:
		return strconv.FormatBool(v)
	case int64:
		return "the number " + strconv.FormatInt(v, 10)
	case float64:
		return "the number " + FormatFloat(v)
	case []any:
		return "a list"
	default:
		return "an object"
	}
}

func truncateString(s string) string {
	if len(s) > 40 {
		return s[:40] + "…"
	}
	return s
}

// inspectUnmarshaler checks a value whose type decodes itself. If the error carries faults with paths, each is recorded
// separately.
func (in *inspector) inspectUnmarshaler(path string, v any, t reflect.Type) bool {
	data, err := json.Marshal(v)
	if err == nil {
		err = json.Unmarshal(data, reflect.New(t).Interface())
	}

	var inner interface{ Faults() []Fault }
	if errors.As(err, &inner) {
		for _, f := range inner.Faults() {
			in.faults = append(in.faults, f.Under(path))
		}
	} else if err != nil {
		in.faults.Addf(path, "is %s: %s", describeJSONValue(v), strings.TrimPrefix(err.Error(), "json: "))
	}

	return err == nil
}

func (in *inspector) inspectStruct(path string, obj map[string]any, t reflect.Type) {
	known := map[string]reflect.Type{}
	collectJSONFields(t, known)

	absent := slices.DeleteFunc(slices.Sorted(maps.Keys(known)), func(name string) bool { return obj[name] != nil })
	for _, k := range slices.Sorted(maps.Keys(obj)) {
		ft, ok := known[k]
		if !ok {
			in.faults.AddAt(childPath(path, k), describeUnknownField(k, known, absent))
		}
		if !ok || !in.inspectValue(childPath(path, k), obj[k], ft) {
			delete(obj, k)
		}
	}
}

// describeUnknownField names the field that was perhaps meant: a known one in another case, or an absent one that is
// close.
func describeUnknownField(name string, known map[string]reflect.Type, absent []string) Fault {
	for wanted := range known {
		if strings.EqualFold(wanted, name) {
			return Fault{Reason: nearMiss + wanted, Code: Misspelled}
		}
	}
	if i := slices.IndexFunc(absent, func(wanted string) bool { return IsNearMiss(name, wanted) }); i >= 0 {
		return Fault{Reason: nearMiss + absent[i], Code: Misspelled}
	}
	return Fault{Reason: UnknownField, Code: Unknown}
}

// collectJSONFields adds the fields of t to into, by their JSON names. A field hides one of an embedded struct.
func collectJSONFields(t reflect.Type, into map[string]reflect.Type) {
	var embedded []reflect.Type
	for f := range t.Fields() {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		switch {
		case f.Anonymous && name == "" && f.Type.Kind() == reflect.Struct:
			embedded = append(embedded, f.Type)
		case name == "-" || !f.IsExported():
		default:
			if name == "" {
				name = f.Name
			}
			if _, nearer := into[name]; !nearer {
				into[name] = f.Type
			}
		}
	}

	for _, inner := range embedded {
		collectJSONFields(inner, into)
	}
}

func childPath(path, key string) string {
	if path == "" {
		return key
	}
	return path + "." + key
}
