// Package cel gives an API server the Common Expression Language: validating and mutating admission policies, the
// x-kubernetes-validations of custom resources, and the matchConditions of webhooks.
//
//	srv, err := apiserver.Open(apiserver.Config{Node: node, Rules: cel.Rules})
//
// The validator, the functions and the limits of cost are Kubernetes' own. They come from k8s.io/apiserver, which is
// large, and whose import registers feature gates and metrics for the whole process. CEL therefore has a package of its
// own.
package cel

import (
	"sync"

	"k8s.io/apiserver/pkg/cel/environment"

	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
)

// Rules is the value for apiserver.Config.Rules. Any number of servers may share the value.
var Rules = apiserver.Rules(rules.Wrap(engine{}))

type engine struct{}

var baseEnvironment = sync.OnceValue(func() *environment.EnvSet {
	return environment.MustBaseEnvSet(environment.DefaultCompatibilityVersion())
})
