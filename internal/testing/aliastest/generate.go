package aliastest

import (
	"math/rand/v2"
	"net/netip"
	"reflect"
	"time"
)

const (
	maxDepth = 10 // ends recursive types
	attempts = 20 // of Fill, for each empty field
)

// Generate returns a T whose exported fields are all set, with one or two elements in each map and slice. Handles stay
// nil. The same seed gives the same value. Strings are short lower-case names and numbers are small, but the value as a
// whole need not be valid.
func Generate[T any](seed uint64) T {
	var value T
	newGenerator(seed).set(reflect.ValueOf(&value).Elem(), 0)
	return value
}

// Fill returns a copy of the valid sample in which the empty maps, slices and pointers have generated contents, as far
// as validate accepts them. What needs a particular value, such as the name of an operator, belongs in the sample.
// Fill panics if validate rejects the sample itself.
func Fill[T any](sample T, seed uint64, validate func(T) error) T {
	if err := validate(sample); err != nil {
		panic("aliastest: the sample is invalid: " + err.Error())
	}

	value := Clone(sample)
	isValid := func() bool { return validate(Clone(value)) == nil }
	newGenerator(seed).fill(reflect.ValueOf(&value).Elem(), isValid, 0)
	return value
}

type generator struct {
	*rand.Rand
	isSparse bool // leave about half of a struct's fields zero, which is valid more often
}

func newGenerator(seed uint64) *generator { return &generator{Rand: rand.New(rand.NewPCG(seed, 0))} }

func (g *generator) fill(v reflect.Value, isValid func() bool, depth int) {
	if isHandle(v.Type()) || depth > maxDepth {
		return
	}

	switch v.Kind() {
	case reflect.Struct:
		_, fields := exportedFields(v)
		for _, field := range fields {
			g.fill(field, isValid, depth+1)
		}
	case reflect.Pointer:
		if !v.IsNil() || g.setValid(v, isValid, depth) {
			g.fill(v.Elem(), isValid, depth+1)
		}
	case reflect.Map:
		if v.Len() == 0 {
			g.setValid(v, isValid, depth)
		}
	case reflect.Slice:
		if v.Len() == 0 {
			g.setValid(v, isValid, depth)
		}
		for i := range v.Len() {
			g.fill(v.Index(i), isValid, depth+1)
		}
	}
}

// setValid tries generated values for v. If none is valid, it restores v and returns false.
func (g *generator) setValid(v reflect.Value, isValid func() bool, depth int) bool {
	old := addressable(v)
	for attempt := range attempts {
		g.isSparse = attempt > 0
		g.set(v, depth)
		if isValid() {
			return true
		}
	}

	v.Set(old)
	return false
}

func (g *generator) set(v reflect.Value, depth int) {
	t := v.Type()
	if isHandle(t) || depth > maxDepth {
		return
	}

	if leaf := g.leaf(t); leaf != nil {
		v.Set(reflect.ValueOf(leaf).Convert(t))
		return
	}

	switch t.Kind() {
	case reflect.Struct:
		_, fields := exportedFields(v)
		for _, field := range fields {
			if !g.isSparse || g.IntN(2) == 0 {
				g.set(field, depth+1)
			}
		}
	case reflect.Pointer:
		v.Set(reflect.New(t.Elem()))
		g.set(v.Elem(), depth+1)
	case reflect.Map:
		v.Set(reflect.MakeMap(t))
		for range 1 + g.IntN(2) {
			key, element := reflect.New(t.Key()).Elem(), reflect.New(t.Elem()).Elem()
			g.set(key, depth+1)
			g.set(element, depth+1)
			v.SetMapIndex(key, element)
		}
	case reflect.Slice, reflect.Array:
		if t.Kind() == reflect.Slice {
			length := 1 + g.IntN(2)
			v.Set(reflect.MakeSlice(t, length, length))
		}
		for i := range v.Len() {
			g.set(v.Index(i), depth+1)
		}
	}
}

// leaf returns a value that converts to t, or nil if t has to be made from its parts.
func (g *generator) leaf(t reflect.Type) any {
	number := 1 + g.IntN(99)
	addr := netip.AddrFrom4([4]byte{10, byte(g.IntN(256)), byte(g.IntN(256)), byte(number)})

	switch t {
	case reflect.TypeFor[netip.Addr]():
		return addr
	case reflect.TypeFor[netip.AddrPort]():
		return netip.AddrPortFrom(addr, uint16(number))
	case reflect.TypeFor[netip.Prefix]():
		return netip.PrefixFrom(addr, 24).Masked()
	case reflect.TypeFor[time.Time]():
		return time.Unix(int64(number), 0).UTC()
	case reflect.TypeFor[time.Duration]():
		return time.Duration(number) * time.Second
	}

	switch zero := reflect.Zero(t); {
	case zero.CanInt(), zero.CanUint(), zero.CanFloat():
		return number
	case t.Kind() == reflect.Bool:
		return g.IntN(2) == 0
	case t.Kind() == reflect.String, t.Kind() == reflect.Interface:
		return string([]byte{'a' + byte(g.IntN(26)), 'a' + byte(g.IntN(26)), 'a' + byte(g.IntN(26))})
	}
	return nil
}
