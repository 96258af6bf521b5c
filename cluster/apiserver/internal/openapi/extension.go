package openapi

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime/schema"
	openapiproto "k8s.io/kube-openapi/pkg/util/proto"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// Extension is a version of a group that an extension server has. It hides the server's own types of that version.
type Extension struct {
	Version schema.GroupVersion
	// HasV3 means that the extension server has a document for the version, which is listed and not merged.
	HasV3 bool
	// V2 may be nil. V2ETag is that of the document that it is from.
	V2     *Fragment
	V2ETag string
}

// Fragment is what a document of v2 says about one version of a group. It does not change.
type Fragment struct {
	paths, definitions object
	hash               [sha256.Size]byte
}

// ReadFragment takes the paths of the version, and the definitions that those refer to. It refuses what clients could
// not parse, since one such fragment would take the whole document from all of them.
func ReadFragment(version schema.GroupVersion, document []byte) (*Fragment, error) {
	whole, err := kube.Decode(document)
	if err != nil {
		return nil, err
	}

	c := cutter{whole: whole, group: version.Group, definitions: object{}}
	f := &Fragment{paths: object{}, definitions: c.definitions}
	root := "/apis/" + version.String() + "/"
	for path, item := range kube.Field[object](whole, "paths") {
		if strings.HasPrefix(path+"/", root) {
			f.paths[path] = item
			c.followReferences(item)
		}
	}

	alone := kube.Encode(object{
		"swagger":     "2.0",
		"info":        object{"title": version.Group, "version": version.Version},
		"paths":       f.paths,
		"definitions": f.definitions,
	})

	parsed, err := parseV2(alone)
	if err == nil {
		_, err = openapiproto.NewOpenAPIData(parsed)
	}
	if err != nil {
		reason := err.Error() // it may quote much of the document
		return nil, fmt.Errorf("clients could not parse it: %.500s", reason)
	}

	f.hash = sha256.Sum256(alone)
	return f, nil
}

// cutter modifies the whole document.
type cutter struct {
	whole       *kube.Object
	group       string
	definitions object
}

// followReferences collects the definitions that a value refers to, and puts shared parameters in their places.
func (c cutter) followReferences(value any) {
	switch v := value.(type) {
	case []any:
		for _, item := range v {
			c.followReferences(item)
		}
	case object:
		for _, member := range v {
			c.followReferences(member)
		}

		ref, _ := v["$ref"].(string)
		if name, isDefinition := strings.CutPrefix(ref, "#/definitions/"); isDefinition {
			c.addDefinition(name)
		} else if name, isParameter := strings.CutPrefix(ref, "#/parameters/"); isParameter {
			delete(v, "$ref")
			maps.Copy(v, kube.Field[object](c.whole, "parameters", name))
			bodyRef := kube.Field[string](&kube.Object{Object: v}, "schema", "$ref")
			c.addDefinition(strings.TrimPrefix(bodyRef, "#/definitions/"))
		}
	}
}

// addDefinition drops the claim of a definition to be a kind of another group, by which clients would validate that
// kind.
func (c cutter) addDefinition(name string) {
	definition := kube.Field[object](c.whole, "definitions", name)
	if definition == nil || c.definitions[name] != nil {
		return
	}

	const kindsExtension = "x-kubernetes-group-version-kind"
	kinds, _ := definition[kindsExtension].([]any)
	kinds = slices.DeleteFunc(kinds, func(kind any) bool {
		members, _ := kind.(object)
		return members["group"] != c.group
	})

	delete(definition, kindsExtension)
	if len(kinds) > 0 {
		definition[kindsExtension] = kinds
	}

	c.definitions[name] = definition
	c.followReferences(definition)
}

// mergeFragments adds what the paths and the definitions lack. Most definitions with the same name are those of
// metadata.
func mergeFragments(paths, definitions object, extensions []Extension) {
	for _, e := range extensions {
		if e.V2 == nil {
			continue
		}

		maps.Copy(paths, e.V2.paths)
		for name, definition := range e.V2.definitions {
			if definitions[name] == nil {
				definitions[name] = definition
			}
		}
	}
}
