package aliastest

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// Shared reports the memory that part can reach, also through private fields, and that the caller can edit through
// argument. Each entry names both paths, as in "part.pods[].Labels is argument.Labels". The argument may also be a
// result that the part has returned.
//
// Shared reads the part without its locks, so nothing else may run in the part: call synctest.Wait first, or close the
// part. Shared does not see what only a closure, a channel or a goroutine holds; Mutate finds those cases.
//
// The race detector would report those reads against a goroutine that wakes later, so under it Shared finds nothing.
func Shared(part, argument any) []string {
	if detectsRaces {
		return nil
	}

	s := search{visited: map[visit]bool{}}
	s.collect(reflect.ValueOf(argument), "argument")
	s.walk(reflect.ValueOf(part), "part")

	slices.Sort(s.found)
	return slices.Compact(s.found)
}

// region is the memory that a map, a slice or a pointer refers to.
type region struct {
	start, end uintptr
	path       string
}

func regionOf(v reflect.Value, path string) region {
	var size uintptr
	switch v.Kind() {
	case reflect.Map:
		size = 1
	case reflect.Slice:
		size = uintptr(v.Cap()) * v.Type().Elem().Size()
	case reflect.Pointer:
		size = v.Type().Elem().Size()
	default:
		return region{}
	}

	if v.IsNil() || size == 0 {
		return region{}
	}
	return region{v.Pointer(), v.Pointer() + size, path}
}

type visit struct {
	start, end uintptr
	length     int
	of         reflect.Type
}

type search struct {
	editable []region
	visited  map[visit]bool
	found    []string
}

// collect records the regions that the caller can edit through v.
func (s *search) collect(v reflect.Value, path string) {
	if !v.IsValid() || isHandle(v.Type()) {
		return
	}

	if r := regionOf(v, path); r.start != 0 {
		s.editable = append(s.editable, r)
	}

	if v.Kind() != reflect.Struct {
		eachElement(v, path, s.collect)
		return
	}

	names, fields := exportedFields(v)
	for i, field := range fields {
		s.collect(field, path+"."+names[i])
	}
}

// walk looks for editable regions in all that v reaches.
func (s *search) walk(v reflect.Value, path string) {
	if r := regionOf(v, path); r.start != 0 {
		for _, editable := range s.editable {
			if r.start < editable.end && editable.start < r.end {
				s.found = append(s.found, fmt.Sprintf("%s is %s", path, editable.path))
				return
			}
		}

		key := visit{start: r.start, end: r.end, of: v.Type()}
		if v.Kind() == reflect.Slice {
			key.length = v.Len()
		}
		if s.visited[key] {
			return
		}
		s.visited[key] = true
	}

	switch {
	case v.Kind() != reflect.Struct:
		eachElement(v, path, s.walk)
	case v.Type().PkgPath() == "testing": // a logger may lead to the test, and from there to all other tests
	case v.Type().PkgPath() == "sync/atomic" && strings.HasPrefix(v.Type().Name(), "Pointer["):
		target := v.Type().Field(0).Type.Elem().Elem() // of the field "_ [0]*T"
		s.walk(reflect.NewAt(target, v.FieldByName("v").UnsafePointer()), path)
	default:
		for i := range v.NumField() {
			s.walk(v.Field(i), path+"."+v.Type().Field(i).Name)
		}
	}
}

// eachElement calls f for what a pointer, an interface, a map, a slice or an array holds.
func eachElement(v reflect.Value, path string, f func(reflect.Value, string)) {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			f(v.Elem(), path)
		}
	case reflect.Map:
		for key, element := range v.Seq2() {
			f(key, path+"[key]")
			f(element, path+"[]")
		}
	case reflect.Slice, reflect.Array:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			return
		}
		for i := range v.Len() {
			f(v.Index(i), path+"[]")
		}
	}
}
