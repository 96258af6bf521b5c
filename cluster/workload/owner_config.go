package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// A set rolls for Set.RollOn by a counter in its template. The versions themselves would change the template when the
// field is first set, or first read from a manifest, and so an upgrade would replace pods.

const (
	maxRollOn      = 100
	reloaderIgnore = "reloader.stakater.com/ignore" // "true" on a ConfigMap or a Secret: it rolls no set
	missingVersion = "none"                         // of an optional source that has not been seen yet
)

func (v *validator) checkRollOn(names []string) {
	if len(names) > maxRollOn {
		v.Addf("rollOn", "has %d names; must have at most %d", len(names), maxRollOn)
		return
	}

	for i, text := range names {
		kind, name, _ := strings.Cut(text, "/")
		if kind != "ConfigMap" && kind != "Secret" || name != "*" && manifest.DNSSubdomain(name) != "" {
			v.Addf(fmt.Sprintf("rollOn[%d]", i), `is %.70q; must be "ConfigMap/" or "Secret/", and a name or "*"`, text)
		}
	}
}

// readRollOn looks at the template's annotations only if the workload has none for it, as Reloader does.
func (r *manifestReader) readRollOn(s *Set) {
	rollOn, unread := readReloaderAnnotations(r.annotations, "metadata.annotations.")
	if len(rollOn)+len(unread) == 0 {
		rollOn, unread = readReloaderAnnotations(s.Pod.Annotations, "spec.template.metadata.annotations.")
	}
	if s.Kind != Job && s.Kind != CronJob {
		s.RollOn = rollOn
		r.unread = append(r.unread, unread...)
	}
}

// readReloaderAnnotations returns Set.RollOn for the annotations of stakater/Reloader on a workload, and those that
// take no effect.
func readReloaderAnnotations(annotations map[string]string, prefix string) (rollOn, unread []string) {
	const domain = "reloader.stakater.com/"
	isTrue := func(key string) bool { on, _ := strconv.ParseBool(annotations[key]); return on }
	for _, kind := range []string{"ConfigMap", "Secret"} {
		typed := strings.ToLower(kind) + "." + domain
		if isTrue(domain+"auto") || isTrue(typed+"auto") {
			rollOn = append(rollOn, kind+"/*")
		}

		for name := range strings.SplitSeq(annotations[typed+"reload"], ",") {
			name = strings.TrimSpace(name)
			switch {
			case name == "":
			case manifest.DNSSubdomain(name) == "" && len(rollOn) < maxRollOn-1: // the last place is for "Secret/*"
				rollOn = append(rollOn, kind+"/"+name)
			default: // a regular expression
				unread = append(unread, prefix+typed+"reload")
			}
		}
	}

	for key := range annotations {
		isHonoured := strings.HasSuffix(key, "/auto") || strings.HasSuffix(key, domain+"reload")
		isExclusion := strings.HasSuffix(key, ".exclude."+domain+"reload")
		if strings.Contains(key, domain) && !isHonoured || isExclusion {
			unread = append(unread, prefix+key)
		}
	}

	return rollOn, unread
}

// newConfigVersions reads the ConfigMaps or the Secrets as a text that changes with their values. That of a Secret is
// the random one in its row, so it tells nothing of the values, and stays when the key is rotated. It is "" for one
// that is to be ignored.
func newConfigVersions(store *raftstore.Store, prefix string) *table.Table[string] {
	t := table.New[string](store, prefix)
	t.Codec.Decode = func(data []byte, version *string) error {
		var row struct {
			Annotations  map[string]string
			Data, Binary json.RawMessage
			Status       struct{ Version string }
		}

		switch err := json.Unmarshal(data, &row); {
		case err != nil || row.Annotations[reloaderIgnore] == "true":
			return err
		case prefix == schema.Secrets:
			*version = row.Status.Version
		default:
			var values [2]map[string]string // so that the way in which they were encoded does not count
			_ = json.Unmarshal(row.Data, &values[0])
			_ = json.Unmarshal(row.Binary, &values[1])
			*version = shortHash(encodeTree(values), 16)
		}

		return nil
	}

	return t
}

// listConfigSources returns what RollOn stands for, by kind/name, and whether the pods start without it.
func (s *Set) listConfigSources() (optional map[string]bool) {
	used := map[string]bool{}
	add := func(configMap, secret string, isOptional bool) {
		for kind, name := range map[string]string{"ConfigMap/": configMap, "Secret/": secret} {
			if was, seen := used[kind+name]; name != "" {
				used[kind+name] = isOptional && (was || !seen)
			}
		}
	}

	for _, c := range s.Pod.AllContainers() {
		for _, from := range c.EnvFrom {
			add(from.ConfigMap, from.Secret, from.Optional)
		}
	}

	for _, v := range s.Pod.Volumes {
		for _, from := range v.Files {
			add(from.ConfigMap, from.Secret, from.Optional)
		}
	}

	optional = map[string]bool{}
	for _, name := range s.RollOn {
		if !strings.HasSuffix(name, "/*") {
			optional[name] = true
		}
	}

	for name, isOptional := range used {
		if optional[name] || slices.Contains(s.RollOn, path.Dir(name)+"/*") {
			optional[name] = isOptional
		}
	}

	return optional
}

func (s *Set) markConfigChanges(n int) {
	if n > 0 {
		s.Pod.Annotations = withEntry(s.Pod.Annotations, schema.AnnotationConfigChanges, strconv.Itoa(n))
	}
}

// watchConfig queues the rows that may follow a ConfigMap or a Secret which has changed.
func (c *ownerController) watchConfig(versions *table.Cache[string]) func(context.Context, func(string)) error {
	return func(ctx context.Context, due func(string)) error {
		for ev, err := range versions.Watch(ctx) {
			if err != nil {
				return err
			}
			if ev.Op != clusterparts.Put {
				continue
			}

			c.mu.Lock()
			keys := slices.Collect(maps.Keys(c.rollingOn[path.Dir(ev.Key)]))
			c.mu.Unlock()

			for _, key := range keys {
				due(key)
			}
		}

		return clusterparts.ErrWatchEnded
	}
}

// followConfig gives the set a new template if a version differs from the one last seen. The next status stores both at
// once.
func (c *ownerController) followConfig(ctx context.Context, m *managedSet) error {
	memory := &m.status.Memory
	namespace := path.Dir(splitSetKey(m.key))
	if len(m.set.RollOn) == 0 && !m.followsConfig && memory.Config == nil {
		return nil
	}

	c.mu.Lock()
	m.followsConfig = len(m.set.RollOn) > 0
	c.rollingOn.setEntry(namespace, m.key, m.followsConfig)
	c.mu.Unlock()

	// An Apply that changes the row and its configuration is to make one rollout.
	err := errors.Join(c.configMaps.WaitRevision(ctx, m.row.Mod), c.secrets.WaitRevision(ctx, m.row.Mod))
	if err != nil {
		return err
	}

	versions := map[string]string{}
	changed := false
	for source, optional := range m.set.listConfigSources() {
		cache, before := c.secrets, memory.Config[source]
		if path.Dir(source) == "ConfigMap" {
			cache = c.configMaps
		}

		switch row, exists := cache.Get(namespace + "/" + path.Base(source)); {
		case row.Value != "":
			versions[source] = row.Value
			changed = changed || before != "" && before != row.Value
		case exists:
		case before != "": // new pods might not start without it
			versions[source] = before
		case optional:
			versions[source] = missingVersion
		}
	}

	memory.Config = versions
	if len(versions) == 0 {
		memory.Config = nil
	}
	if !changed {
		return nil
	}

	memory.ConfigChanges++
	return c.adoptRow(ctx, m, m.validRow)
}
