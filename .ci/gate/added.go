package main

import (
	"fmt"
	"go/types"
	"io"
	"maps"
	"slices"
	"strings"
)

// printAdded prints each exported name that the last release lacks, for review.
func printAdded(out io.Writer, released, current map[string]*types.Package) {
	for _, importPath := range slices.Sorted(maps.Keys(current)) {
		var old []string
		if released[importPath] != nil {
			old = listExported(released[importPath])
		}

		for _, name := range listExported(current[importPath]) {
			if !slices.Contains(old, name) {
				fmt.Fprintf(out, "added: %s.%s\n", importPath, name)
			}
		}
	}
}

// listExported returns the names that a package exports. Fields and methods have the form "Type.Name".
func listExported(p *types.Package) (names []string) {
	for _, name := range p.Scope().Names() {
		object := p.Scope().Lookup(name)
		if !object.Exported() {
			continue
		}

		names = append(names, name)
		if _, isType := object.(*types.TypeName); !isType {
			continue
		}

		for _, member := range listMembers(object.Type()) {
			// What comes from a dependency's type grows with that dependency.
			from := member.Pkg()
			isOurs := from == p || from != nil && strings.HasPrefix(from.Path(), mainModule)
			if member.Exported() && isOurs {
				names = append(names, name+"."+member.Name())
			}
		}
	}

	return names
}

// listMembers returns a type's own fields, and all its methods.
func listMembers(t types.Type) (members []types.Object) {
	if structure, ok := t.Underlying().(*types.Struct); ok {
		for field := range structure.Fields() {
			members = append(members, field)
		}
	}

	if !types.IsInterface(t) {
		t = types.NewPointer(t)
	}
	for method := range types.NewMethodSet(t).Methods() {
		members = append(members, method.Obj())
	}

	return members
}
