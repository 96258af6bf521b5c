package openapi

import (
	"fmt"
	"maps"
	"slices"

	"github.com/google/gnostic-models/compiler"
	openapiv2 "github.com/google/gnostic-models/openapiv2"
	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// toProtobuf converts a document of v2.
func toProtobuf(data []byte) ([]byte, error) {
	parsed, err := parseV2(data)
	if err != nil {
		return nil, err
	}
	return proto.Marshal(parsed)
}

// parseV2 takes JSON. gnostic would parse it as YAML, which refuses some characters and long keys: one custom resource
// with those would take the document from all clients.
func parseV2(data []byte) (*openapiv2.Document, error) {
	tree, err := kube.Decode(data)
	if err != nil {
		return nil, err
	}

	root := nodeOf(tree.Object)
	parsed, err := openapiv2.NewDocument(root, compiler.NewContextWithExtensions("$root", root, nil, nil))
	if err != nil {
		return nil, fmt.Errorf("openapi: converting to protobuf: %w", err)
	}

	return parsed, nil
}

func nodeOf(value any) *yaml.Node {
	switch v := value.(type) {
	case object:
		node := compiler.NewMappingNode()
		for _, key := range slices.Sorted(maps.Keys(v)) {
			node.Content = append(node.Content, nodeOf(key), nodeOf(v[key]))
		}
		return node
	case []any:
		node := compiler.NewSequenceNode()
		for _, item := range v {
			node.Content = append(node.Content, nodeOf(item))
		}
		return node
	case string:
		return compiler.NewScalarNodeForString(v)
	case bool:
		return compiler.NewScalarNodeForBool(v)
	case int64:
		return compiler.NewScalarNodeForInt(v)
	case float64:
		return compiler.NewScalarNodeForFloat(v)
	}

	return compiler.NewNullNode()
}
