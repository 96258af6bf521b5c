package main

import (
	"archive/zip"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/tools/go/gcexportdata"
)

// readReleases returns the public packages of each release, by the release's name.
func readReleases() (map[string][]*types.Package, error) {
	files, _ := filepath.Glob(releasesDir + "/*/api/*.export.gz")
	if len(files) == 0 {
		return nil, errors.New("there is no API in " + releasesDir)
	}

	releases := map[string][]*types.Package{}
	for _, file := range files {
		packed, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}

		packages, err := decodeExport(packed)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}

		name := filepath.Base(filepath.Dir(filepath.Dir(file)))
		releases[name] = append(releases[name], packages...)
	}

	return releases, nil
}

// decodeExport reads what `apidiff -w` writes, packed with gzip: a line with the import path and then the export data,
// or, with -m, a zip file of a module's export data.
func decodeExport(packed []byte) ([]*types.Package, error) {
	unpacked, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil, err
	}

	data, err := io.ReadAll(unpacked)
	if err != nil {
		return nil, err
	}

	exports := map[string][]byte{}
	if !bytes.HasPrefix(data, []byte("PK")) {
		path, export, _ := bytes.Cut(data, []byte("\n"))
		exports[string(path)] = export
	} else {
		exports, err = unzipModule(data)
		if err != nil {
			return nil, err
		}
	}

	var packages []*types.Package
	for path, export := range exports {
		if !isPublic(path) {
			continue
		}
		p, err := gcexportdata.Read(bytes.NewReader(export), token.NewFileSet(), map[string]*types.Package{}, path)
		if err != nil {
			return nil, err
		}
		packages = append(packages, p)
	}

	return packages, nil
}

func unzipModule(data []byte) (map[string][]byte, error) {
	archive, err := zip.NewReader(bytes.NewReader(data), int64(len(data)))
	if err != nil {
		return nil, err
	}

	exports := map[string][]byte{}
	for _, file := range archive.File {
		if path, ok := strings.CutSuffix(file.Name, ".x"); ok {
			exports[path], err = fs.ReadFile(archive, file.Name)
			if err != nil {
				return nil, err
			}
		}
	}

	return exports, nil
}

func encodeExport(fset *token.FileSet, p *types.Package) ([]byte, error) {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	fmt.Fprintln(w, p.Path())
	err := errors.Join(gcexportdata.Write(w, fset, p), w.Close())
	return packed.Bytes(), err
}
