package workload

import (
	"cmp"
	"fmt"
	"math"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

// Kubernetes stores some objects that cannot work, such as a pod with a volume of the Secret "My_Secret". In a manifest
// with schema.LabelStandIns, each such value is replaced by a valid one with the same effect before it is read. So the
// rows keep their rules, and the odd value reaches no key and no path.

// takeStandInsLabel removes the label from a manifest's metadata, and reports whether it was there.
func takeStandInsLabel(metadata any) bool {
	labels, _ := fieldAt(metadata, "labels").(map[string]any)
	if labels[schema.LabelStandIns] != schema.StandInsValue {
		return false
	}

	delete(labels, schema.LabelStandIns)
	return true
}

var notInStandIns = regexp.MustCompile(`[^a-z0-9]+`)

// standInName returns a DNS label that nothing has by chance, and that explains itself in a status. Stored pods have
// such names, so the result must never change.
func standInName(written string) string {
	readable := notInStandIns.ReplaceAllString(strings.ToLower(written), "-")
	return fmt.Sprintf("invalid-name-%.36s-%s", readable, shortHash([]byte(written), 10))
}

// findObjects returns the objects at a path. A list on the way stands for all its elements.
func findObjects(tree any, names ...string) (found []map[string]any) {
	switch tree := tree.(type) {
	case []any:
		for _, element := range tree {
			found = append(found, findObjects(element, names...)...)
		}
	case map[string]any:
		if len(names) == 0 {
			return []map[string]any{tree}
		}
		return findObjects(tree[names[0]], names[1:]...)
	}

	return found
}

// replaceInvalidNames gives a stand-in to each name that breaks a rule, at a path with dots. Empty names stay.
func replaceInvalidNames(tree any, at string, rule func(string) string) {
	isInvalid := func(name string) bool { return name != "" && rule(name) != "" }
	names := strings.Split(at, ".")
	field := names[len(names)-1]

	for _, o := range findObjects(tree, names[:len(names)-1]...) {
		if name, _ := o[field].(string); isInvalid(name) {
			o[field] = standInName(name)
		}

		list, _ := o[field].([]any)
		for i := range list {
			if name, _ := list[i].(string); isInvalid(name) {
				list[i] = standInName(name)
			}
		}
	}
}

// disableSource turns the source of a volume into one of an unknown kind, which no node provides.
func disableSource(volume map[string]any, kind, fault string) {
	volume[kind+schema.SourceFault+fault] = volume[kind]
	delete(volume, kind)
}

func disableRelativePath(volume map[string]any, kind string) {
	if dir, _ := fieldAt(volume, kind, "path").(string); dir != "" && !path.IsAbs(dir) && !filepath.IsAbs(dir) {
		disableSource(volume, kind, "a relative path")
	}
}

// putStandIns leaves a pod's template alone, which is first kept as it was written.
func putStandIns(kind string, doc map[string]any) {
	spec, _ := doc["spec"].(map[string]any)

	switch kind {
	case "StatefulSet":
		if limit, _ := spec["revisionHistoryLimit"].(int64); limit < 0 { // it means no limit
			spec["revisionHistoryLimit"] = int64(math.MaxInt32)
		}
	case "PersistentVolume":
		putVolumeStandIns(spec)
	case "PersistentVolumeClaim":
		replaceInvalidNames(spec, "volumeName", manifest.DNSSubdomain)
	case "StorageClass":
		replaceInvalidNames(doc, "allowedTopologies.matchLabelExpressions.values", manifest.LabelValue)
	}
}

func putVolumeStandIns(spec map[string]any) {
	disableRelativePath(spec, "hostPath")
	disableRelativePath(spec, "local")
	if server, _ := fieldAt(spec, kindNFS, "server").(string); server != "" && !isNFSServer(server) {
		disableSource(spec, kindNFS, "an invalid server")
	}

	if ref, _ := spec["claimRef"].(map[string]any); len(ref) > 0 {
		namespace, _ := ref["namespace"].(string)
		name, _ := ref["name"].(string)
		if manifest.DNSLabel(cmp.Or(namespace, "default")) != "" || manifest.DNSSubdomain(name) != "" {
			namespace, name, _ = strings.Cut(schema.NoClaim(), "/")
			spec["claimRef"] = map[string]any{"namespace": namespace, "name": name}
		}
	}

	for _, term := range findObjects(spec, "nodeAffinity", "required", "nodeSelectorTerms") {
		if isNullOrEmptyList(term["matchExpressions"]) && isNullOrEmptyList(term["matchFields"]) { // it selects no node
			term["matchExpressions"] = []any{
				map[string]any{"key": clusterparts.LabelHostname, "operator": "Exists"},
				map[string]any{"key": clusterparts.LabelHostname, "operator": "DoesNotExist"},
			}
		}
	}
}

func putPodStandIns(spec map[string]any) {
	for _, volume := range findObjects(spec, "volumes") {
		disableRelativePath(volume, "hostPath")
		replaceInvalidNames(volume, "persistentVolumeClaim.claimName", checkClaimName)
		replaceInvalidNames(volume, "secret.secretName", manifest.DNSSubdomain)
		replaceInvalidNames(volume, "secret.items.key", manifest.DataKey)

		for _, source := range []string{"configMap", "projected.sources.configMap", "projected.sources.secret"} {
			replaceInvalidNames(volume, source+".name", manifest.DNSSubdomain)
			replaceInvalidNames(volume, source+".items.key", manifest.DataKey)
		}

		disableUnknownContainer(spec, volume, "downwardAPI", "items", "resourceFieldRef")
		disableUnknownContainer(spec, volume, "projected", "sources", "downwardAPI", "items", "resourceFieldRef")
	}

	replaceInvalidNames(spec, "topologySpreadConstraints.topologyKey", manifest.LabelKey)
	if seconds, _ := spec["terminationGracePeriodSeconds"].(int64); seconds < 0 {
		spec["terminationGracePeriodSeconds"] = int64(1)
	}
}

// disableUnknownContainer is for a source that shows the resources of a container which the pod lacks. refs is the path
// of the references within the source.
func disableUnknownContainer(spec, volume map[string]any, kind string, refs ...string) {
	containers := append(findObjects(spec, "containers"), findObjects(spec, "initContainers")...)
	for _, ref := range findObjects(volume[kind], refs...) {
		name, _ := ref["containerName"].(string)
		if name != "" && !slices.ContainsFunc(containers, func(c map[string]any) bool { return c["name"] == name }) {
			disableSource(volume, kind, "an unknown container")
			return
		}
	}
}

// markMissingPorts follows the reading of the containers. A kubelet gets no result from the probe of a port name that
// it cannot find. So the container does not become ready or started, and is not restarted either.
func markMissingPorts(p *Pod) {
	for _, c := range p.AllContainers() {
		for _, probe := range []*Probe{c.Readiness, c.Liveness, c.Startup} { // they are the pod's
			if probe == nil || manifest.PortName(probe.Port) != "" || FindPort(p.Ports, probe.Port) >= 0 {
				continue
			}

			probe.MissingPort = true
			if probe != c.Readiness {
				probe.Failures = math.MaxInt32
			}
		}
	}
}
