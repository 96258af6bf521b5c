package podfiles

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Ref names a ConfigMap or a Secret.
type Ref struct {
	Secret bool
	Key    string // namespace/name
	// OnlyText leaves out a ConfigMap's binary values, which give no variables, as in Kubernetes.
	OnlyText bool
}

func (r Ref) String() string {
	if r.Secret {
		return "the Secret " + r.Key
	}
	return "the ConfigMap " + r.Key
}

func refOf(p *workload.Pod, configMap, secret string) Ref {
	return Ref{Secret: secret != "", Key: p.Namespace + "/" + cmp.Or(secret, configMap)}
}

// ErrMissing is what Config.Read returns for a row that does not exist.
var ErrMissing = errors.New("it does not exist")

// WaitError says what a pod waits for. It has no value in it.
type WaitError struct {
	Ref Ref
	Key string // empty unless one key is at fault
	Why error
	// ForVariable means that a variable needs it, and not a volume.
	ForVariable bool
}

// Error has a kubelet's words for what is missing.
func (e *WaitError) Error() string {
	kind := "ConfigMap"
	if e.Ref.Secret {
		kind = "Secret"
	}

	switch isMissing := errors.Is(e.Why, ErrMissing); {
	case isMissing && e.Key == "":
		_, name, _ := strings.Cut(e.Ref.Key, "/")
		return fmt.Sprintf("%s %q not found", strings.ToLower(kind), name)
	case isMissing:
		return fmt.Sprintf("couldn't find key %s in %s %s", e.Key, kind, e.Ref.Key)
	case e.Key == "":
		return fmt.Sprintf("it waits for %v: %s", e.Ref, cause.Describe(e.Why))
	}

	return fmt.Sprintf("it waits for the key %s of %v: %v", e.Key, e.Ref, e.Why)
}

// readValues returns one key's value, or with "" all.
func (f *Files) readValues(ctx context.Context, ref Ref, key string, optional bool) (map[string][]byte, error) {
	values, err := f.cfg.Read(ctx, ref)
	missingKey := ""
	if value, found := values[key]; err == nil && key != "" {
		values = (map[string][]byte{key: value})
		if !found {
			missingKey, err = key, ErrMissing
		}
	}

	switch {
	case optional && errors.Is(err, ErrMissing):
		return nil, nil
	case err != nil:
		return nil, &WaitError{Ref: ref, Key: missingKey, Why: err}
	}

	return values, nil
}

// readVariables returns those of the pod's main container.
func (f *Files) readVariables(ctx context.Context, r *runner.Running) (map[string]string, error) {
	p := &r.Pod
	variables := map[string]string{}
	for _, s := range p.EnvFrom {
		if s.Field != "" {
			variables[s.Name] = f.readField(p, s.Field, s.Divisor, p.Limits)
			continue
		}

		ref := refOf(p, s.ConfigMap, s.Secret)
		ref.OnlyText = s.Key == "" || s.Optional // a pod that needs a binary key would otherwise never start
		values, err := f.readValues(ctx, ref, s.Key, s.Optional)
		if wait, waits := errors.AsType[*WaitError](err); waits {
			wait.ForVariable = true
		}
		if err != nil {
			return nil, err
		}

		if len(values) == 0 && s.Default != nil {
			name := cmp.Or(s.Name, s.Key)
			variables[name], err = expandDefault(*r, variables, name, *s.Default)
			if err != nil {
				return nil, fmt.Errorf("expanding the default of %s: %w", name, err)
			}
		}

		for key, value := range values {
			if slices.Contains(value, 0) {
				return nil, &WaitError{
					Ref:         ref,
					Key:         key,
					Why:         errors.New("a variable cannot have a NUL"),
					ForVariable: true,
				}
			}

			if s.Key == "" {
				variables[s.Name+key] = string(value)
			} else {
				variables[cmp.Or(s.Name, key)] = string(value)
			}
		}
	}

	return variables, nil
}

// expandDefault resolves the references in a variable's default. sourced has the variables of the sources before it.
func expandDefault(r runner.Running, sourced map[string]string, name, text string) (string, error) {
	r.Sourced = sourced
	r.Env = maps.Clone(r.Env)
	if r.Env == nil {
		r.Env = map[string]string{}
	}
	r.Env[name] = text

	env, err := r.Environ(nil)
	if err != nil {
		return "", err
	}

	value, _ := env.Lookup(name)
	return value, nil
}

type file struct {
	data []byte
	mode int
	user *int // nil: the node's
}

// modeOf lets the pod's FSGroup read a file. wanted may be nil.
func modeOf(p *workload.Pod, wanted *int) int {
	mode := *cmp.Or(wanted, new(0o644))
	if p.Security.FSGroup != nil {
		mode |= 0o440
	}
	return mode
}

// readFiles returns those of a volume, by path. As in Kubernetes, a later source overrides an earlier one.
func (f *Files) readFiles(ctx context.Context, p *workload.Pod, v workload.Volume) (map[string]file, error) {
	files := map[string]file{}
	for _, s := range v.Files {
		mode := modeOf(p, s.Mode)
		if s.Field != "" {
			c, _ := p.FindContainer(s.Container)
			files[path.Clean(s.Path)] = file{data: []byte(f.readField(p, s.Field, s.Divisor, c.Limits)), mode: mode}
			continue
		}

		values, err := f.readValues(ctx, refOf(p, s.ConfigMap, s.Secret), s.Key, s.Optional)
		if err != nil {
			return nil, err
		}

		for key, value := range values {
			files[path.Clean(cmp.Or(s.Path, key))] = file{data: value, mode: mode}
		}
	}

	return files, nil
}

// PullConfigs leaves out what it cannot read, since the image may need no credential.
func (f *Files) PullConfigs(ctx context.Context, p *workload.Pod) (configs [][]byte) {
	for _, name := range p.PullSecrets {
		values, _ := f.cfg.Read(ctx, refOf(p, "", name))
		if config := values[".dockerconfigjson"]; config != nil {
			configs = append(configs, config)
		} else if auths := values[".dockercfg"]; auths != nil {
			configs = append(configs, fmt.Appendf(nil, `{"auths":%s}`, auths))
		}
	}
	return configs
}

// readField takes a field that the pod's validation has let through.
func (f *Files) readField(p *workload.Pod, field string, divisor int64, limits map[string]int64) string {
	switch kind, resource, _ := strings.Cut(field, "."); kind {
	case "limits":
		return divideUp(cmp.Or(limits[resource], f.cfg.Machine().Resources[resource]), resource, divisor)
	case "requests":
		return divideUp(p.Requests[resource], resource, divisor)
	}

	field, key, hasKey := strings.Cut(strings.TrimSuffix(field, "']"), "['")
	entries, isMap := map[string]map[string]string{
		"metadata.labels":      p.Labels,
		"metadata.annotations": p.Annotations,
	}[field]
	if hasKey {
		return entries[key]
	} else if isMap {
		var lines []string
		for _, key := range slices.Sorted(maps.Keys(entries)) {
			lines = append(lines, key+"="+strconv.Quote(entries[key]))
		}
		return strings.Join(lines, "\n")
	}

	switch field {
	case "metadata.name":
		return p.Name
	case "metadata.namespace":
		return p.Namespace
	case "metadata.uid":
		return p.UID()
	case "spec.nodeName":
		return p.Status.Node
	case "spec.serviceAccountName":
		return cmp.Or(p.ServiceAccount, "default")
	}

	addrs := p.Status.Addrs
	if strings.HasPrefix(field, "status.host") {
		addrs = f.cfg.Machine().Addrs
	}

	return joinAddrs(addrs, strings.HasSuffix(field, "s"))
}

func joinAddrs(addrs []netip.Addr, all bool) string {
	var texts []string
	for i, addr := range addrs {
		if all || i == 0 {
			texts = append(texts, addr.String())
		}
	}
	return strings.Join(texts, ",")
}

func divideUp(amount int64, resource string, divisor int64) string {
	if divisor <= 0 {
		divisor = 1
		if resource == "cpu" {
			divisor = 1000
		}
	}
	return strconv.FormatInt(amount/divisor+min(amount%divisor, 1), 10)
}
