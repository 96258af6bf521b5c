//go:build unix

package process

import (
	"maps"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/runner"
)

const defaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

func (p *Runner) buildEnvironment(r runner.Running) (runner.Environment, error) {
	base := map[string]string{"PATH": defaultPath, "HOME": r.Dir}
	maps.Copy(base, p.services)
	for _, entry := range p.Env {
		name, value, _ := strings.Cut(entry, "=")
		base[name] = value
	}

	if name := hostnameOf(r); name != "" {
		base["HOSTNAME"] = name
	}

	maps.Copy(base, r.PodVariables())
	return r.Environ(base)
}

// hideValues also hides those that the runner has given to variables.
func (p *Runner) hideValues(text string, r runner.Running) string {
	env, _ := p.buildEnvironment(r) // a command has been built with it
	var names []string
	for _, entry := range p.Env {
		name, _, _ := strings.Cut(entry, "=")
		names = append(names, name)
	}
	return env.Hide(text, names...)
}
