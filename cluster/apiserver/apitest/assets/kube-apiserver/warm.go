package main

import (
	"runtime"

	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	structural "k8s.io/apiextensions-apiserver/pkg/apiserver/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/cel"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/openapi"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
)

// warmCaches builds what the first definition needs, while envtest sleeps between two health checks. An error comes
// again for the request that needs the result.
func warmCaches() {
	var schema structural.Structural
	schema.Type = "object"
	schema.XValidations = apiextensionsv1.ValidationRules{{Rule: "self == oldSelf"}}
	_ = rules.Unwrap(rules.Handle(cel.Rules)).CheckSchema(&schema, nil)

	definitions := builtin.NewCatalog().Kind(apiextensionsv1.GroupName, "CustomResourceDefinition")
	_, _ = definitions.Normalize(definitions.Empty())
	_, _ = openapi.Structure(definitions)

	runtime.GC() // or the next collection would fall on the first requests
}
