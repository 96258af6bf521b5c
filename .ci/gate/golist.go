package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
)

// listedPackage is what go list says of a package.
type listedPackage struct {
	ImportPath, Name, Dir, Export string
	GoFiles, Imports              []string
}

// goList runs go list in a folder, for linux/amd64.
func goList(dir string, args ...string) ([]listedPackage, error) {
	cmd := exec.Command("go", append([]string{"list", "-json=ImportPath,Name,Dir,Export,GoFiles,Imports"}, args...)...)
	cmd.Dir, cmd.Stderr = dir, os.Stderr
	cmd.Env = append(cmd.Environ(), "GOOS=linux", "GOARCH=amd64")

	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go list in %s: %w", dir, err)
	}

	var all []listedPackage
	for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
		var p listedPackage
		if err := decoder.Decode(&p); err != nil {
			return nil, err
		}
		all = append(all, p)
	}

	return all, nil
}

// packageSet has packages by import path. It is a [types.Importer].
type packageSet map[string]*types.Package

func (s packageSet) Import(path string) (*types.Package, error) {
	if s[path] == nil {
		return nil, fmt.Errorf("package %s is not loaded", path)
	}

	return s[path], nil
}

// importCompiled compiles the packages with these import paths, and returns them with all that they import.
func importCompiled(fset *token.FileSet, dir string, paths []string) (packageSet, error) {
	listed, err := goList(dir, append([]string{"-export", "-deps"}, paths...)...)
	if err != nil {
		return nil, err
	}

	exports := map[string]string{}
	for _, p := range listed {
		exports[p.ImportPath] = p.Export
	}

	compiled := importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(exports[path])
	})

	world := packageSet{}
	for path := range exports {
		world[path], err = compiled.Import(path)
		if err != nil {
			return nil, fmt.Errorf("reading the export data of %s: %w", path, err)
		}
	}

	return world, nil
}
