package main

import (
	"fmt"
	"go/token"
	"go/types"
	"slices"
)

// incompatibleChanges lists what a program that compiles against old would miss in now. world has the present packages
// by path.
//
// The rules are those of apidiff, which cannot be used itself because it takes a type that moves to another package for
// a different type, whatever alias it leaves. Here a released type is what its released name denotes today, and that
// type must still have the released fields and methods.
func incompatibleChanges(old, now *types.Package, world map[string]*types.Package) []string {
	c := &comparison{old: old, world: world, successors: map[*types.TypeName]types.Type{}}
	for _, name := range old.Scope().Names() {
		if token.IsExported(name) {
			c.compareObjects(old.Scope().Lookup(name), now.Scope().Lookup(name))
		}
	}

	for i := 0; i < len(c.pending); i++ { // a definition may lead to further types
		c.compareDefinitions(c.pending[i].Type().(*types.Named), c.successors[c.pending[i]])
	}

	slices.Sort(c.changes)
	return slices.Compact(c.changes)
}

type comparison struct {
	old        *types.Package
	world      map[string]*types.Package
	successors map[*types.TypeName]types.Type // what each old defined type is today
	pending    []*types.TypeName              // whose definitions are to be compared
	changes    []string
}

func (c *comparison) report(subject, format string, args ...any) {
	c.changes = append(c.changes, subject+": "+fmt.Sprintf(format, args...))
}

func (c *comparison) requireSame(subject string, old, now types.Type) {
	if !c.same(old, now) {
		c.report(subject, "changed from %s to %s",
			types.TypeString(old, (*types.Package).Name), types.TypeString(now, (*types.Package).Name))
	}
}

func (c *comparison) compareObjects(old, now types.Object) {
	_, wasFunc := old.(*types.Func)
	_, isVar := now.(*types.Var)
	switch {
	case now == nil:
		c.report(old.Name(), "removed")
		return
	case fmt.Sprintf("%T", old) != fmt.Sprintf("%T", now) && !(wasFunc && isVar): // a variable can be called too
		c.report(old.Name(), "changed from %s to %s", old, now)
		return
	}

	c.requireSame(old.Name(), old.Type(), now.Type())
	if old, ok := old.(*types.Const); ok {
		if value := now.(*types.Const).Val(); old.Val().ExactString() != value.ExactString() {
			c.report(old.Name(), "value changed from %s to %s", old.Val(), value)
		}
	}
}

// same reports whether now is the type that old was.
func (c *comparison) same(old, now types.Type) bool {
	now = types.Unalias(now)
	switch old := types.Unalias(old).(type) {
	case *types.Basic:
		now, ok := now.(*types.Basic)
		return ok && old.Kind() == now.Kind()
	case *types.Pointer:
		now, ok := now.(*types.Pointer)
		return ok && c.same(old.Elem(), now.Elem())
	case *types.Slice:
		now, ok := now.(*types.Slice)
		return ok && c.same(old.Elem(), now.Elem())
	case *types.Array:
		now, ok := now.(*types.Array)
		return ok && old.Len() == now.Len() && c.same(old.Elem(), now.Elem())
	case *types.Map:
		now, ok := now.(*types.Map)
		return ok && c.same(old.Key(), now.Key()) && c.same(old.Elem(), now.Elem())
	case *types.Chan:
		now, ok := now.(*types.Chan)
		return ok && old.Dir() == now.Dir() && c.same(old.Elem(), now.Elem())
	case *types.Tuple:
		now, ok := now.(*types.Tuple)
		return ok && pairwise(old.Len(), now.Len(), func(i int) bool {
			return c.same(old.At(i).Type(), now.At(i).Type())
		})
	case *types.Signature:
		now, ok := now.(*types.Signature)
		return ok && old.Variadic() == now.Variadic() && c.sameTypeParams(old.TypeParams(), now.TypeParams()) &&
			c.same(old.Params(), now.Params()) && c.same(old.Results(), now.Results())
	case *types.Struct:
		now, ok := now.(*types.Struct)
		return ok && pairwise(old.NumFields(), now.NumFields(), func(i int) bool {
			a, b := old.Field(i), now.Field(i)
			return a.Name() == b.Name() && a.Embedded() == b.Embedded() && old.Tag(i) == now.Tag(i) &&
				c.same(a.Type(), b.Type())
		})
	case *types.Interface:
		now, ok := now.(*types.Interface)
		return ok && c.sameTypeSet(old, now) && pairwise(old.NumMethods(), now.NumMethods(), func(i int) bool {
			return old.Method(i).Name() == now.Method(i).Name() && c.same(old.Method(i).Type(), now.Method(i).Type())
		})
	case *types.Union:
		now, ok := now.(*types.Union)
		return ok && pairwise(old.Len(), now.Len(), func(i int) bool {
			return old.Term(i).Tilde() == now.Term(i).Tilde() && c.same(old.Term(i).Type(), now.Term(i).Type())
		})
	case *types.TypeParam:
		now, ok := now.(*types.TypeParam)
		return ok && old.Index() == now.Index()
	case *types.Named:
		return c.sameNamed(old, now)
	}

	return false
}

func pairwise(n, m int, same func(i int) bool) bool {
	for i := range min(n, m) {
		if !same(i) {
			return false
		}
	}
	return n == m
}

func (c *comparison) sameTypeParams(old, now *types.TypeParamList) bool {
	return pairwise(old.Len(), now.Len(), func(i int) bool {
		return c.same(old.At(i).Constraint(), now.At(i).Constraint())
	})
}

// sameTypeSet compares what two interfaces demand besides methods.
func (c *comparison) sameTypeSet(old, now *types.Interface) bool {
	if old.IsMethodSet() || now.IsMethodSet() {
		return old.IsMethodSet() == now.IsMethodSet()
	}
	return pairwise(old.NumEmbeddeds(), now.NumEmbeddeds(), func(i int) bool {
		return c.same(old.EmbeddedType(i), now.EmbeddedType(i))
	})
}

func (c *comparison) sameNamed(old *types.Named, now types.Type) bool {
	if args := old.TypeArgs(); args.Len() > 0 {
		now, ok := now.(*types.Named)
		return ok && c.sameNamed(old.Origin(), now.Origin()) &&
			pairwise(args.Len(), now.TypeArgs().Len(), func(i int) bool {
				return c.same(args.At(i), now.TypeArgs().At(i))
			})
	}

	name := old.Obj()
	if name.Pkg() == nil { // error, comparable
		return types.Identical(old, now)
	}

	if c.successors[name] == nil {
		// A type that users cannot name is whatever stands in its place. One of another public package is compared
		// there.
		nameable := name.Exported() && isPublic(name.Pkg().Path())
		c.successors[name] = now
		if nameable {
			c.successors[name] = c.denotedBy(name)
		}
		if c.successors[name] != nil && (!nameable || name.Pkg() == c.old) {
			c.pending = append(c.pending, name)
		}
	}

	return c.successors[name] != nil && sameDeclaration(c.successors[name], now, old.TypeParams().Len() > 0)
}

// denotedBy returns the type that an old name denotes today, or nil.
func (c *comparison) denotedBy(old *types.TypeName) types.Type {
	if pkg := c.world[old.Pkg().Path()]; pkg != nil {
		if name, ok := pkg.Scope().Lookup(old.Name()).(*types.TypeName); ok {
			return types.Unalias(name.Type())
		}
	}
	return nil
}

// sameDeclaration compares two present types. The alias of a generic type denotes an instance of it.
func sameDeclaration(a, b types.Type, generic bool) bool {
	x, okX := a.(*types.Named)
	y, okY := b.(*types.Named)
	if generic {
		return okX && okY && x.Origin() == y.Origin()
	}
	return types.Identical(a, b)
}

func (c *comparison) compareDefinitions(old *types.Named, now types.Type) {
	subject := old.Obj().Name()
	named, ok := now.(*types.Named)
	if !ok {
		c.report(subject, "is no defined type any more")
		return
	}

	if old.TypeParams().Len() > 0 || named.TypeArgs().Len() == 0 {
		if !c.sameTypeParams(old.TypeParams(), named.TypeParams()) {
			c.report(subject, "its type parameters have changed")
		}
	}

	switch before := old.Underlying().(type) {
	case *types.Struct:
		c.compareFields(subject, old, now)
	case *types.Interface:
		c.compareInterfaces(subject, before, now)
	default:
		c.requireSame(subject, before, now.Underlying())
	}

	c.compareMethods(subject, old, now)
	c.compareMethods(subject, types.NewPointer(old), types.NewPointer(now))
}

func (c *comparison) compareFields(subject string, old, now types.Type) {
	after, ok := now.Underlying().(*types.Struct)
	if !ok {
		c.report(subject, "is no struct any more")
		return
	}

	if types.Comparable(old) && !types.Comparable(now) {
		c.report(subject, "is not comparable any more")
	}

	for _, name := range fieldNames(old, map[types.Type]bool{}) {
		field, path := selectField(old, name)
		if field == nil { // hidden by a method, or ambiguous
			continue
		}

		switch successor, pathNow := selectField(now, name); {
		case successor == nil:
			c.report(subject+"."+name, "removed")
		case len(path) == 1 && len(pathNow) > 1:
			c.report(subject+"."+name, "moved into %s, where a literal cannot name it", after.Field(pathNow[0]).Name())
		default:
			c.requireSame(subject+"."+name, field.Type(), successor.Type())
		}
	}
}

// fieldNames returns the exported fields of a struct and of those that it embeds.
func fieldNames(t types.Type, seen map[types.Type]bool) (names []string) {
	if pointer, ok := t.Underlying().(*types.Pointer); ok {
		t = pointer.Elem()
	}

	s, ok := t.Underlying().(*types.Struct)
	if !ok || seen[s] {
		return nil
	}

	seen[s] = true
	for field := range s.Fields() {
		if field.Exported() {
			names = append(names, field.Name())
		}
		if field.Embedded() {
			names = append(names, fieldNames(field.Type(), seen)...)
		}
	}

	return names
}

func selectField(t types.Type, name string) (field *types.Var, path []int) {
	found, path, _ := types.LookupFieldOrMethod(t, true, nil, name)
	field, _ = found.(*types.Var)
	return field, path
}

// compareInterfaces finds new demands on those who implement an interface. compareMethods finds what its callers lose.
func (c *comparison) compareInterfaces(subject string, old *types.Interface, now types.Type) {
	after, ok := now.Underlying().(*types.Interface)
	if !ok || !c.sameTypeSet(old, after) {
		c.report(subject, "changed from %s to %s", old, now.Underlying())
		return
	}

	methods := slices.Collect(old.Methods())
	if slices.ContainsFunc(methods, func(m *types.Func) bool { return !m.Exported() }) {
		// Only its own package implements it.
		return
	}

	for method := range after.Methods() {
		if !slices.ContainsFunc(methods, func(m *types.Func) bool { return m.Name() == method.Name() }) {
			c.report(subject+"."+method.Name(), "added to an interface that programs implement")
		}
	}
}

func (c *comparison) compareMethods(subject string, old, now types.Type) {
	after := types.NewMethodSet(now)
	for method := range types.NewMethodSet(old).Methods() {
		name := method.Obj().Name()
		if !token.IsExported(name) {
			continue
		}
		if successor := after.Lookup(nil, name); successor == nil {
			c.report(subject+"."+name, "removed")
		} else {
			c.requireSame(subject+"."+name, method.Type(), successor.Type())
		}
	}
}
