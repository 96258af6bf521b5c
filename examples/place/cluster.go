package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/manifests"
	"github.com/clusterparts/clusterparts/scheduler"
)

// cluster holds the objects read from the manifests.
type cluster struct {
	state     *scheduler.State
	nodes     []scheduler.Node
	pods      []scheduler.Pod
	workloads []workload
	positions map[string]int // in those lists, by kind and key

	hasClaims       bool
	attachLimits    map[string]scheduler.Resources // by node name
	priorityClasses map[string]priorityClass       // by name; "" is the global default
	labeledGangs    map[string]bool                // keys of the PodGroups that pods join by label

	stderr   io.Writer
	rejected int            // objects and files that were left out
	unused   map[string]int // number of objects by kind
}

// objectMeta is the metadata of the kinds that package scheduler does not decode.
type objectMeta struct {
	Namespace, Name string
	Labels          clusterparts.Labels
	OwnerReferences []struct{ Kind, Name string }
}

func (m objectMeta) namespaceOrDefault() string { return cmp.Or(m.Namespace, "default") }

func (m objectMeta) namespacedName() string { return m.namespaceOrDefault() + "/" + m.Name }

// ignoredConstraints returns the pod's unread fields, its claims if the manifests contain no claim, and the scheduler
// that would place it instead.
func (c *cluster) ignoredConstraints(p *scheduler.Pod) []string {
	l := slices.Clone(p.Unread)
	for _, claim := range p.Claims {
		if !c.hasClaims {
			l = append(l, "claim "+claim)
		}
	}

	if p.Node == "" && p.Profile != "" && p.Profile != scheduler.DefaultSchedulerName {
		l = append(l, "schedulerName "+p.Profile)
	}

	return l
}

// runOnCluster runs a command on the manifests. It fails after the command if some input was left out.
func runOnCluster(
	command func(*cluster, options, io.Writer) (int, error), opt options, stdin io.Reader, stdout, stderr io.Writer,
) (int, error) {
	c, err := loadCluster(opt.paths, stdin, stderr)
	if err != nil {
		return exitFailed, err
	}

	c.warnOfUnusedKinds()
	if c.rejected > 0 && len(c.nodes)+len(c.pods) == 0 {
		return exitFailed, nil
	}

	code, err := command(c, opt, stdout)
	if c.rejected > 0 {
		code = exitFailed
	}

	return code, err
}

// loadCluster reads the manifests. Invalid objects are reported on stderr and skipped.
func loadCluster(paths []string, stdin io.Reader, stderr io.Writer) (*cluster, error) {
	state, err := scheduler.New(scheduler.Config{})
	if err != nil {
		return nil, err
	}

	c := &cluster{
		state:           state,
		stderr:          stderr,
		positions:       map[string]int{},
		attachLimits:    map[string]scheduler.Resources{},
		priorityClasses: systemPriorityClasses(),
		labeledGangs:    map[string]bool{},
		unused:          map[string]int{},
	}

	var others, pods []manifests.Object // pods come last, because they refer to the others
	for obj, err := range manifests.All(stdin, paths...) {
		switch {
		case err != nil:
			c.reportRejection(err)
		case obj.Kind == "Pod":
			pods = append(pods, obj)
		default:
			others = append(others, obj)
		}
	}

	if len(others)+len(pods) == 0 && c.rejected == 0 {
		return nil, errors.New("there is nothing in the manifests")
	}

	for _, obj := range append(others, pods...) {
		c.reportRejection(c.addObject(obj))
	}

	c.expandWorkloads()
	return c, c.applyAttachLimits()
}

func (c *cluster) addObject(obj manifests.Object) error {
	ignored, err := obj.CheckFields()
	if err != nil {
		return err
	}

	c.warnOfIgnoredFields(obj.Source+": "+obj.Kind, ignored)
	switch kind := qualifiedKind(obj); kind {
	case "Node":
		return decodeAndApply(obj, c.addNode)
	case "Pod":
		p, err := c.decodePod(obj)
		if err != nil {
			return err
		}
		return c.addPod(p)
	case "Namespace":
		return decodeAndApply(obj, c.state.SetNamespace)
	case "PodDisruptionBudget.policy":
		return decodeAndApply(obj, c.state.SetBudget)
	case "PersistentVolume":
		return decodeAndApply(obj, c.addVolume)
	case "PersistentVolumeClaim":
		return decodeAndApply(obj, c.addClaim)
	case "StorageClass.storage.k8s.io":
		return decodeAndApply(obj, c.addStorageClass)
	case "CSINode.storage.k8s.io":
		return decodeAndApply(obj, c.addCSINode)
	case "ResourceQuota":
		return decodeAndApply(obj, c.addQuota)
	case "PriorityClass.scheduling.k8s.io":
		return decodeAndApply(obj, c.addPriorityClass)
	case "PodGroup.scheduling.k8s.io", "PodGroup.scheduling.x-k8s.io":
		return decodeAndApply(obj, c.addPodGroup)
	case "Deployment.apps", "ReplicaSet.apps", "StatefulSet.apps", "DaemonSet.apps", "Job.batch":
		return c.addWorkload(obj)
	default:
		c.unused[kind]++
		return nil
	}
}

// qualifiedKind appends the API group, as kubectl does: other groups have kinds named Node and Job too.
func qualifiedKind(obj manifests.Object) string {
	if group, _, ok := strings.Cut(obj.APIVersion, "/"); ok {
		return obj.Kind + "." + group
	}
	return obj.Kind
}

func decodeAndApply[T any](obj manifests.Object, apply func(T) error) error {
	var v T
	if err := obj.Decode(&v); err != nil {
		return err
	}
	if err := apply(v); err != nil {
		return fmt.Errorf("%s: %w", obj.Source, err)
	}
	return nil
}

func (c *cluster) addNode(n scheduler.Node) error {
	if err := c.state.SetNode(n); err != nil {
		return err
	}
	c.warnOfIgnoredFields("Node "+n.Name, n.Unread)
	c.nodes = appendOrReplace(c, c.nodes, "Node "+n.Name, n)
	return nil
}

func (c *cluster) addPod(p scheduler.Pod) error {
	if err := c.state.SetPod(p); err != nil {
		return err
	}
	c.pods = appendOrReplace(c, c.pods, "Pod "+p.Key(), p)
	return nil
}

func appendOrReplace[T any](c *cluster, list []T, object string, v T) []T {
	if i, ok := c.positions[object]; ok {
		fmt.Fprintf(c.stderr, "place: %s is repeated: the last one counts\n", object)
		list[i] = v
		return list
	}
	c.positions[object] = len(list)
	return append(list, v)
}

func (c *cluster) reportRejection(err error) {
	if err != nil {
		c.rejected++
		fmt.Fprintln(c.stderr, "place:", err)
	}
}

func (c *cluster) warnOfIgnoredFields(object string, fields []string) {
	if len(fields) > 0 {
		fmt.Fprintf(c.stderr, "place: %s: ignored: %s\n",
			object, strings.Join(slices.Sorted(slices.Values(fields)), ", "))
	}
}

func (c *cluster) warnOfUnusedKinds() {
	var counts []string
	for _, kind := range slices.Sorted(maps.Keys(c.unused)) {
		counts = append(counts, fmt.Sprint(c.unused[kind], " ", kind))
	}
	if len(counts) > 0 {
		fmt.Fprintln(c.stderr, "place: not used:", strings.Join(counts, ", "))
	}
}
