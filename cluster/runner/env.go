package runner

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// maxExpandedBytes is what Linux allows an argument or a variable. Values that refer to each other can grow
// exponentially.
const maxExpandedBytes = 128 << 10

// Environment has the variables of a container. [Running.Environ] returns an Environment, which is safe for concurrent
// use.
type Environment struct {
	values  map[string]string
	implied map[string]string // known to references, and not to the container
	private []string          // the names whose values the pod has given
}

// PodVariables returns a new map with the variables that tell a process where it is: POD_NAME, POD_NAMESPACE,
// NODE_NAME, POD_IP, POD_IPS, PORT and PORT_<NAME>, VOLUME_<NAME>. process.Runner describes them.
func (r Running) PodVariables() map[string]string {
	env := map[string]string{"POD_NAME": r.Name, "POD_NAMESPACE": r.Namespace, "NODE_NAME": r.Status.Node}
	var addrs []string
	for _, addr := range r.Status.Addrs {
		addrs = append(addrs, r.translateAddr(clusterparts.TCP, addr, 0).Addr().String())
	}

	if len(addrs) > 0 {
		env["POD_IP"], env["POD_IPS"] = addrs[0], strings.Join(addrs, ",")
	}

	if addr := r.Addr(""); addr.IsValid() {
		env["PORT"] = strconv.Itoa(int(addr.Port()))
	}

	for _, port := range r.Ports {
		if port.Name != "" {
			env[variableName("PORT_", port.Name)] = strconv.Itoa(int(r.Addr(port.Name).Port()))
		}
	}

	for _, v := range r.Pod.Volumes {
		if dir := r.VolumeDir(v.Name); dir != "" {
			env[variableName("VOLUME_", v.Name)] = dir
		}
	}

	for _, claim := range slices.Sorted(maps.Keys(r.Volumes)) {
		name := claim
		if r.Origin.Kind == workload.StatefulSet {
			name = strings.TrimSuffix(claim, "-"+r.Name)
		}
		env[variableName("VOLUME_", name)] = r.Volumes[claim]
	}

	return env
}

func variableName(prefix, name string) string {
	return prefix + strings.NewReplacer("-", "_", ".", "_").Replace(strings.ToUpper(name))
}

// Environ returns the variables of the main container: the variables of base, such as an image's, then Sourced, then
// Env.
//
// As in Kubernetes, $(NAME) in the values of Env stands for a variable, $$ stands for $, and an unknown name stays as
// it is. Env has no order, so its values may refer to each other in any order, but not in a circle; in its own value, a
// name stands for what it would be without that entry. $(POD_NAME), $(POD_NAMESPACE), $(NODE_NAME) and $(POD_IP) are
// known even if base lacks them, and with "=" before the name they keep their meaning where the pod replaces these
// variables.
//
// The error is a *clusterparts.FieldError for a value that grows beyond 128 KiB.
func (r Running) Environ(base map[string]string) (Environment, error) {
	env := Environment{values: map[string]string{}, implied: map[string]string{}}
	described := r.PodVariables()
	for _, name := range []string{"POD_NAME", "POD_NAMESPACE", "NODE_NAME", "POD_IP"} {
		env.implied["="+name] = described[name]
		if described[name] != "" {
			env.implied[name] = described[name]
		}
	}

	maps.Copy(env.values, base)
	maps.Copy(env.values, r.Sourced)

	env.private = slices.AppendSeq(slices.Collect(maps.Keys(r.Sourced)), maps.Keys(r.Env))
	if name := env.addExpanded(r.Env); name != "" {
		return Environment{}, &clusterparts.FieldError{
			Object: "Pod " + r.Key(),
			Path:   "env[" + name + "]",
			Reason: "expands to more than 128 KiB",
		}
	}

	return env, nil
}

// Lookup returns what $(name) stands for.
func (env Environment) Lookup(name string) (value string, known bool) {
	value, known = env.values[name]
	if !known {
		value, known = env.implied[name]
	}
	return value, known
}

// addExpanded adds values that may refer to variables and to each other. It returns the name of one that grows too
// long, if any.
func (env Environment) addExpanded(values map[string]string) (tooLong string) {
	begun := map[string]bool{}
	var resolve func(name string) (string, bool)
	resolve = func(name string) (string, bool) {
		if text, own := values[name]; own && !begun[name] && tooLong == "" {
			begun[name] = true
			env.values[name] = expandReferences(text, resolve)
			if len(env.values[name]) > maxExpandedBytes && tooLong == "" {
				tooLong = name
			}
		}
		return env.Lookup(name)
	}

	for _, name := range slices.Sorted(maps.Keys(values)) {
		resolve(name)
	}

	return tooLong
}

// Expand replaces the references in the words of a Command or of Args. Expand fails if a word grows beyond 128 KiB.
func (env Environment) Expand(words []string) ([]string, error) {
	var args []string
	for i, word := range words {
		word = expandReferences(word, env.Lookup)
		if len(word) > maxExpandedBytes {
			return nil, fmt.Errorf("cluster: word %d of the command expands to more than 128 KiB", i)
		}
		args = append(args, word)
	}
	return args, nil
}

// Entries returns the variables as NAME=value, sorted by name.
func (env Environment) Entries() (entries []string) {
	for _, name := range slices.Sorted(maps.Keys(env.values)) {
		entries = append(entries, name+"="+env.values[name])
	}
	return entries
}

// Hide puts $(NAME) for each value that the pod has given to a variable, and for the values of the variables that are
// named in also. Use Hide on a text that goes into an error, since a pod's status is shown to more people than its
// variables are. Values of less than four bytes stay, since they would match anywhere, and are no secrets.
func (env Environment) Hide(text string, also ...string) string {
	names := slices.Concat(env.private, also)
	slices.SortFunc(names, func(a, b string) int {
		return cmp.Or(len(env.values[b])-len(env.values[a]), strings.Compare(a, b))
	})

	var pairs []string
	for _, name := range names {
		if value := strings.TrimSpace(env.values[name]); len(value) >= 4 {
			pairs = append(pairs, value, "$("+name+")")
		}
	}

	return strings.NewReplacer(pairs...).Replace(text)
}

// expandReferences replaces $(NAME) and $$ in one pass. It gives up once the result is longer than maxExpandedBytes.
func expandReferences(text string, lookUp func(name string) (string, bool)) string {
	var out strings.Builder
	for text != "" && out.Len() <= maxExpandedBytes {
		before, rest, found := strings.Cut(text, "$")
		out.WriteString(before)
		if !found {
			break
		}

		name, after, closed := "", rest, false
		if strings.HasPrefix(rest, "(") {
			name, after, closed = strings.Cut(rest[1:], ")")
		}

		if !closed {
			out.WriteByte('$')
			text = strings.TrimPrefix(rest, "$")
			continue
		}

		value, known := lookUp(name)
		if !known {
			value = "$(" + name + ")"
		}

		out.WriteString(value)
		text = after
	}

	return out.String()
}
