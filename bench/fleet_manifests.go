package main

import (
	"bytes"
	"crypto/sha256"
	_ "embed"
	"encoding/json"
	"fmt"
	"strings"
)

// chartTemplate has the weight of a chart's pod template: two containers, 15 variables, three volumes and four probes.
// Its second container says nothing of resources, so it gets those of the namespace's LimitRange.
//
//go:embed fleet_template.json
var chartTemplate []byte

const (
	trustedRegistry = "images.example.com"
	policyMessage   = "images must come from " + trustedRegistry

	// These follow from the template and the LimitRange together.
	admittedPodMilliCPU = 110
	defaultMemoryLimit  = `"memory":"64Mi"`
)

// chartApp is a Deployment with the chart's template.
type chartApp struct {
	name     string
	replicas int
	purpose  string // a label of its pods
	registry string
	bytes    int // further variables make the template that large; 0 for none
}

func (a chartApp) deployment() string {
	return fmt.Sprintf(`{"metadata": {"name": %[1]q}, "spec": {"replicas": %[2]d,
		"selector": {"matchLabels": {"app": %[1]q}}, "template": %[3]s}}`, a.name, a.replicas, a.template())
}

func (a chartApp) service() string {
	return fmt.Sprintf(`{"metadata": {"name": %[1]q}, "spec": {"selector": {"app": %[1]q}, "ports": [{"port": 8080}]}}`,
		a.name)
}

// template gives each app values of its own, so that a store gains no more from their likeness than it would from that
// of real apps.
func (a chartApp) template() string {
	checksum := func(of any) string { return fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, a.name, " ", of))) }

	var compact bytes.Buffer
	_ = json.Compact(&compact, chartTemplate) // a test checks the file
	template := strings.NewReplacer(
		"$APP", a.name, "$PURPOSE", a.purpose, "$REGISTRY", a.registry, "$CHECKSUM", checksum("config"),
	).Replace(compact.String())

	var variables strings.Builder
	for i := 0; len(template)+variables.Len() < a.bytes; i++ {
		fmt.Fprintf(&variables, `{"name":"SETTING_%d","value":%q},`, i, checksum(i))
	}

	return strings.Replace(template, `"env":[`, `"env":[`+variables.String(), 1)
}

// manifest is an object, with the path to which it is posted.
type manifest struct{ path, body string }

// namespaceManifests returns the guards of a namespace, and the objects that the template refers to.
func namespaceManifests(namespace string) []manifest {
	const admission = "apis/admissionregistration.k8s.io/v1/"
	core := "api/v1/namespaces/" + namespace

	return []manifest{
		{core + "/configmaps", `{"metadata": {"name": "settings"}, "data": {"features": "search,basket"}}`},
		{core + "/secrets", `{"metadata": {"name": "database"}, "stringData": {"password": "of a benchmark"}}`},
		{core + "/resourcequotas", `{"metadata": {"name": "team"}, "spec": {"hard": {
			"pods": "100000", "requests.cpu": "20000", "requests.memory": "20Ti", "limits.memory": "40Ti"}}}`},
		{core + "/limitranges", `{"metadata": {"name": "team"}, "spec": {"limits": [{"type": "Container",
			"defaultRequest": {"cpu": "10m", "memory": "16Mi"}, "default": {` + defaultMemoryLimit + `}}]}}`},
		{admission + "validatingadmissionpolicies", fmt.Sprintf(`{"metadata": {"name": %q}, "spec": {
			"matchConstraints": {"resourceRules": [
				{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": ["pods"]}]},
			"validations": [{"expression": "object.spec.containers.all(c, c.image.startsWith('%s/'))", "message": %q}]}}`,
			namespace, trustedRegistry, policyMessage)},
		{admission + "validatingadmissionpolicybindings", fmt.Sprintf(`{"metadata": {"name": %[1]q}, "spec": {
			"policyName": %[1]q, "validationActions": ["Deny"],
			"matchResources": {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": %[1]q}}}}}`,
			namespace)},
	}
}
