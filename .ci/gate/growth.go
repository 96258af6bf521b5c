package main

import (
	"fmt"
	"go/types"
	"io"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
)

// checkGrowth prints each exported name that is in no release, and that no example or guide uses. It fails if there is
// one, since a name can never go once it is released.
func checkGrowth(
	out io.Writer, repository fs.FS, current map[string]*publicPackage, releases map[string][]*types.Package,
) error {
	released := map[string][]string{} // by import path
	for _, release := range releases {
		for _, p := range release {
			released[p.Path()] = append(released[p.Path()], listExported(p)...)
		}
	}

	shown, err := readExamplesAndGuides(repository)
	if err != nil {
		return fmt.Errorf("reading the examples and guides: %w", err)
	}

	unused := 0
	for _, importPath := range slices.Sorted(maps.Keys(current)) {
		p := current[importPath].types
		for _, name := range listExported(p) {
			if !slices.Contains(released[importPath], name) && !isUsed(shown, p, name) {
				fmt.Fprintf(out, "%s: %s is new, and no example or guide uses it\n", importPath, name)
				unused++
			}
		}
	}

	if unused > 0 {
		return fmt.Errorf("%d new names have no caller: show their use, or move them to an internal package", unused)
	}
	return nil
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

// isUsed goes by the text, since the code in a guide has no types. So it takes the use of a field or method for a use
// of each one with that name.
func isUsed(text []byte, p *types.Package, name string) bool {
	pattern := fmt.Sprintf(`\b%s\.%s\b`, p.Name(), name)
	if _, member, isMember := strings.Cut(name, "."); isMember {
		pattern = fmt.Sprintf(`\.%s\b|\b%[1]s:`, member)
	}
	return regexp.MustCompile(pattern).Match(text)
}

func readExamplesAndGuides(repository fs.FS) (all []byte, err error) {
	err = fs.WalkDir(repository, ".", func(file string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		isHidden := file != "." && strings.HasPrefix(d.Name(), ".")
		if d.IsDir() && (isHidden || d.Name() == "testdata") {
			return fs.SkipDir
		}
		if d.IsDir() || !isExampleOrGuide(file) {
			return nil
		}

		text, err := fs.ReadFile(repository, file)
		all = fmt.Appendf(all, "%s\n", text)
		return err
	})

	return all, err
}

func isExampleOrGuide(file string) bool {
	switch {
	case strings.HasSuffix(file, "_test.go"):
		return strings.HasPrefix(path.Base(file), "example")
	case strings.HasSuffix(file, ".go"):
		return strings.HasPrefix(file, "examples/")
	case strings.HasSuffix(file, ".md"):
		return strings.HasPrefix(file, "docs/") || path.Base(file) == "README.md"
	}
	return false
}
