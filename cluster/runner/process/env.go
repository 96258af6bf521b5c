//go:build unix

package process

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

const (
	defaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	// maxExpandedBytes is what Linux allows an argument or a variable. Values that refer to each other can grow exponentially.
	maxExpandedBytes = 128 << 10
)

// environment has the variables of a pod by name.
type environment map[string]string

func (p *Runner) buildEnvironment(r runner.Running) (environment, error) {
	env := environment{"PATH": defaultPath, "HOME": r.Dir}
	for _, entry := range p.Env {
		name, value, _ := strings.Cut(entry, "=")
		env[name] = value
	}
	if name := hostnameOf(r); name != "" {
		env["HOSTNAME"] = name
	}
	env.describePod(r)
	for _, name := range []string{"POD_NAME", "POD_NAMESPACE", "NODE_NAME", "POD_IP"} {
		env["="+name] = env[name] // for references only: no variable can have such a name
	}
	if name := env.addExpanded(r.Env); name != "" {
		return nil, &clusterparts.FieldError{Object: "Pod " + r.Key(), Path: "env[" + name + "]", Reason: "expands to more than 128 KiB"}
	}
	return env, nil
}

func (env environment) describePod(r runner.Running) {
	env["POD_NAME"], env["POD_NAMESPACE"], env["NODE_NAME"] = r.Name, r.Namespace, r.Status.Node
	var addrs []string
	for _, addr := range r.Status.Addrs {
		addrs = append(addrs, addr.String())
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
	for _, claim := range slices.Sorted(maps.Keys(r.Volumes)) {
		env[variableName("VOLUME_", templateName(r, claim))] = r.Volumes[claim]
	}
}

func variableName(prefix, name string) string {
	return prefix + strings.NewReplacer("-", "_", ".", "_").Replace(strings.ToUpper(name))
}

// addExpanded adds values that may refer to variables and to each other. It returns the name of one that grows too long, if any.
func (env environment) addExpanded(values map[string]string) (tooLong string) {
	begun := map[string]bool{}
	var resolve func(name string) (string, bool)
	resolve = func(name string) (string, bool) {
		if text, own := values[name]; own && !begun[name] && tooLong == "" {
			begun[name] = true
			if env[name] = expandReferences(text, resolve); len(env[name]) > maxExpandedBytes && tooLong == "" {
				tooLong = name
			}
		}
		value, known := env[name]
		return value, known
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		resolve(name)
	}
	return tooLong
}

func (env environment) expandCommand(command []string) ([]string, error) {
	var args []string
	for i, arg := range command {
		arg = expandReferences(arg, func(name string) (string, bool) { value, known := env[name]; return value, known })
		if len(arg) > maxExpandedBytes {
			return nil, fmt.Errorf("cluster: word %d of the command expands to more than 128 KiB", i)
		}
		args = append(args, arg)
	}
	return args, nil
}

// hideValues puts $(NAME) for each value that the pod or the runner has given to a variable, since a pod's status is shown to more
// people than they are. Very short ones would match anywhere, and are no secrets.
func (p *Runner) hideValues(text string, r runner.Running) string {
	env, _ := p.buildEnvironment(r) // a command has been built with it
	names := slices.Collect(maps.Keys(r.Env))
	for _, entry := range p.Env {
		name, _, _ := strings.Cut(entry, "=")
		names = append(names, name)
	}
	slices.SortFunc(names, func(a, b string) int { return cmp.Or(len(env[b])-len(env[a]), strings.Compare(a, b)) })
	var pairs []string
	for _, name := range names {
		if value := strings.TrimSpace(env[name]); len(value) >= 4 {
			pairs = append(pairs, value, "$("+name+")")
		}
	}
	return strings.NewReplacer(pairs...).Replace(text)
}

func (env environment) entries() (entries []string) {
	for _, name := range slices.Sorted(maps.Keys(env)) {
		if !strings.HasPrefix(name, "=") {
			entries = append(entries, name+"="+env[name])
		}
	}
	return entries
}

// expandReferences replaces $(NAME) and $$ in one pass. It gives up once the result is longer than maxExpandedBytes.
func expandReferences(text string, lookUp func(name string) (string, bool)) string {
	var out strings.Builder
	for text != "" && out.Len() <= maxExpandedBytes {
		before, rest, found := strings.Cut(text, "$")
		if out.WriteString(before); !found {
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
