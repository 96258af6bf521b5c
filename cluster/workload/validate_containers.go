package workload

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler"
)

// checkContainers checks a pod's volumes and containers. Of the main container it checks only what checkPodSpec does
// not. claims are the names of the claims that the pod can use.
func (v *validator) checkContainers(prefix string, p *Pod, claims []string) {
	volumes := v.checkVolumes(prefix, p, claims)
	v.checkAPIFiles(prefix, p)
	v.checkCertificates(prefix, p)

	v.Check(prefix+"container", manifest.DNSLabel(p.MainName()))
	main := p.mainContainer()
	v.checkContainer(prefix, p, main, volumes)
	v.checkRestart(prefix, "containerRestart", main)

	names := []string{p.MainName()}
	checkList := func(list string, containers []Container) {
		for i, c := range containers {
			path := fmt.Sprintf("%s%s[%d]", prefix, list, i)
			if list == "debug" && (hasProbesOrHooks(c) || len(c.Ports)+len(c.Requests)+len(c.Limits) > 0) {
				v.Add(path, "must have no probes, hooks, ports or resources")
			}

			at := path + "."
			v.Check(at+"name", manifest.DNSLabel(c.Name))
			if slices.Contains(names, c.Name) {
				v.Addf(at+"name", "is %q again; must be unique", c.Name)
			}
			names = append(names, c.Name)

			runsAlone := list == "init" && !c.Sidecar
			if c.Sidecar && list != "init" {
				v.Add(at+"sidecar", "applies only to init containers")
			}
			if c.Target != "" && (list != "debug" || !p.isTarget(c.Target)) {
				v.Addf(at+"target",
					"is %.70q; must name one of the pod's containers, and applies only to debug containers", c.Target)
			}
			if runsAlone && hasProbesOrHooks(c) {
				v.AddAs(manifest.Required, at+"sidecar", "is required with probes and hooks")
			}

			v.checkContainer(at, p, c, volumes)
			v.checkRestart(at, "restart", c)
			v.checkRestartFitsList(at, list, c)
			v.checkPartOfRequests(at, c.Requests, p.Requests, main.Requests, runsAlone)
			v.checkEnv(at, c.Env)
			v.checkProbes(at, c, p.Ports)
			v.checkSecurity(at+"security.", c.Security, claims)
		}
	}

	checkList("init", p.Init)
	checkList("containers", p.Containers)
	checkList("debug", p.Debug)
	v.checkUserNamespace(prefix, p)

	for i, name := range p.PullSecrets {
		v.Check(fmt.Sprintf("%spullSecrets[%d]", prefix, i), manifest.DNSSubdomain(name))
	}

	v.checkHostAliases(prefix, p.HostAliases)
	v.checkResolver(prefix+"resolver.", p.Resolver)
	v.checkPortMappings(prefix, p)
	v.checkNames(prefix, p.Subdomain, p.HostnameOverride, p.HostNetwork || p.HostnameAsFQDN)
	checkOneOf(v, prefix+"os", p.OS, "linux", "windows")
}

func (v *validator) checkRestartFitsList(at, list string, c Container) {
	switch {
	case list == "debug" && (c.Restart != "" || len(c.RestartRules) > 0):
		v.Add(at+"restart", "and restartRules do not apply to debug containers")
	case c.Sidecar && c.Restart != "":
		v.Add(at+"restart", "does not apply to a sidecar, which is always restarted")
	case list == "init" && c.Restart == Always:
		v.Add(at+"restart", "cannot be Always in an init container; set sidecar instead")
	}
}

// maxHostnameLength is the limit of Linux.
const maxHostnameLength = 64

// checkNames checks a pod's Subdomain and HostnameOverride. isNamed means that another field decides the host name.
func (v *validator) checkNames(prefix, subdomain, override string, isNamed bool) {
	if subdomain != "" {
		v.Check(prefix+"subdomain", manifest.DNSLabel(subdomain))
	}

	switch path := prefix + "hostnameOverride"; {
	case override == "":
	case isNamed:
		v.Add(path, "excludes the host's network, and the fully qualified name as the host name")
	case len(override) > maxHostnameLength:
		v.Addf(path, "has %d characters; must have at most %d", len(override), maxHostnameLength)
	default:
		v.Check(path, manifest.DNSSubdomain(override))
	}
}

// isTarget reports whether a debug container may have that Target.
func (p *Pod) isTarget(name string) bool {
	return slices.ContainsFunc(p.AllContainers(), func(c Container) bool { return c.Name == name })
}

func hasProbesOrHooks(c Container) bool {
	return cmp.Or(c.Readiness, c.Liveness, c.Startup) != nil || cmp.Or(c.PostStart, c.PreStop) != nil
}

// checkVolumes returns the names that the pod's containers can mount: the claims, and then the volumes.
func (v *validator) checkVolumes(prefix string, p *Pod, claims []string) (names []string) {
	names = slices.Clone(claims)
	for i, volume := range p.Volumes {
		at := fmt.Sprintf("%svolumes[%d].", prefix, i)
		v.checkVolume(at, p, volume)
		if slices.Contains(names[len(claims):], volume.Name) {
			v.Addf(at+"name", "is %q again; must be unique", volume.Name)
		}
		names = append(names, volume.Name)
	}

	return names
}

// checkPartOfRequests checks the requests of a container against those of its pod. left is what remains for the main
// container.
func (v *validator) checkPartOfRequests(at string, requests, ofPod, left map[string]int64, runsAlone bool) {
	for _, name := range slices.Sorted(maps.Keys(requests)) {
		amount := requests[name]
		addsToExcess := !runsAlone && amount > 0 && left[name] < 0
		if amount < 0 || amount > ofPod[name] || addsToExcess {
			v.Addf(at+"requests["+name+"]",
				"is %d; must be a part of the pod's %d, which are for all containers that run together",
				amount, ofPod[name])
		}
	}
}

func (v *validator) checkHostAliases(prefix string, aliases []HostAlias) {
	for i, alias := range aliases {
		at := fmt.Sprintf("%shostAliases[%d].", prefix, i)
		if addr, err := netip.ParseAddr(alias.IP); err != nil || addr.Zone() != "" {
			v.Addf(at+"ip", "is %.50q; must be an IP address", alias.IP)
		}
		for _, name := range alias.Names {
			v.Check(at+"names", manifest.DNSSubdomain(name))
		}
	}
}

func (v *validator) checkPortMappings(prefix string, p *Pod) {
	for i, m := range p.PortMappings {
		isHosts := func(h scheduler.HostPort) bool {
			return h.Port == m.Host && cmp.Or(h.Protocol, clusterparts.TCP) == cmp.Or(m.Protocol, clusterparts.TCP)
		}
		if m.Pod == 0 || !slices.ContainsFunc(p.HostPorts, isHosts) {
			v.Add(fmt.Sprintf("%sportMappings[%d]", prefix, i), "must lead from one of hostPorts to a port above 0")
		}
	}
}

// checkResolver lets nothing through that would be another line or word in resolv.conf.
func (v *validator) checkResolver(prefix string, r Resolver) {
	if len(r.Servers) > 3 || len(r.Search) > 32 || r.Only && len(r.Servers) == 0 {
		v.Add(prefix+"servers",
			"must be at most 3, and at least one if they are the only ones; search must have at most 32")
	}

	if r.Only && r.Machine || r.Only && r.Cluster || r.Machine && r.Cluster {
		v.Add(prefix+"only", "machine and cluster exclude each other")
	}

	for _, server := range r.Servers {
		if addr, err := netip.ParseAddr(server); err != nil || addr.Zone() != "" {
			v.Addf(prefix+"servers", "has %.50q; must be IP addresses", server)
		}
	}

	for path, words := range map[string][]string{"search": r.Search, "options": r.Options} {
		if i := slices.IndexFunc(words, func(word string) bool { return !resolverWord.MatchString(word) }); i >= 0 {
			v.Addf(prefix+path, "has %.50q; must have only letters, digits and . _ : -", words[i])
		}
	}
}

var resolverWord = regexp.MustCompile(`^[\w.:-]+$`)

func (v *validator) checkEnv(prefix string, env map[string]string) {
	for _, name := range slices.Sorted(maps.Keys(env)) {
		if name == "" || strings.ContainsAny(name, "=\x00") || strings.Contains(env[name], "\x00") {
			v.Addf(prefix+"env", "has %q; a name must not be empty or contain '=', and nothing may contain NUL", name)
		}
	}
}

func (v *validator) checkProbes(prefix string, c Container, ports []clusterparts.PodPort) {
	v.checkProbe(prefix+"readiness", c.Readiness, ports, math.MaxInt32)
	v.checkProbe(prefix+"liveness", c.Liveness, ports, 1)
	v.checkProbe(prefix+"startup", c.Startup, ports, 1)
	if c.Readiness != nil && c.Readiness.Grace != 0 {
		v.Add(prefix+"readiness.grace", "applies only to liveness and startup probes")
	}
}

func (v *validator) checkContainer(prefix string, p *Pod, c Container, volumes []string) {
	checkOneOf(v, prefix+"pullPolicy", c.PullPolicy, PullAlways, PullIfNotPresent, PullNever)
	v.checkRestartOnResize(prefix+"restartOnResize", c.RestartOnResize, p.Restart)
	v.checkHook(prefix+"postStart", c.PostStart, p.Ports)
	v.checkHook(prefix+"preStop", c.PreStop, p.Ports)

	for i, s := range c.EnvFrom {
		at := fmt.Sprintf("%senvFrom[%d].", prefix, i)
		v.checkSource(at, s.ConfigMap, s.Secret, s.Field, s.Key)
		if s.Field != "" && s.Name == "" || strings.ContainsAny(s.Name, "=\x00") {
			v.AddAs(manifest.Required, at+"name", "is required with a field, and must not contain '=' or NUL")
		}
		if s.Default != nil && (!s.Optional || s.Key == "" || strings.Contains(*s.Default, "\x00")) {
			v.Add(at+"default", "needs an optional key, and must not contain NUL")
		}
	}

	for i, m := range c.Mounts {
		at := fmt.Sprintf("%smounts[%d].", prefix, i)
		if !slices.Contains(volumes, m.Volume) {
			v.Addf(at+"volume", "is %q; must be one of the pod's volumes or claims", m.Volume)
		}
		if m.Path == "" || slices.ContainsFunc(c.Mounts[:i], func(other Mount) bool { return other.Path == m.Path }) {
			v.AddAs(manifest.Required, at+"path", "is required, and must be unique")
		}

		if sub := m.SubPath + m.SubPathExpr; m.SubPath != "" && m.SubPathExpr != "" || leavesDirectory(sub) {
			v.Add(at+"subPath", `excludes subPathExpr, and either must be relative and without ".."`)
		}

		checkOneOf(v, at+"propagation", m.Propagation, "HostToContainer", "Bidirectional")
	}
}

func leavesDirectory(name string) bool {
	return path.IsAbs(name) || slices.Contains(strings.Split(name, "/"), "..") || strings.Contains(name, "\x00")
}

func countTrue(conditions ...bool) int {
	return len(slices.DeleteFunc(conditions, func(holds bool) bool { return !holds }))
}

func (v *validator) checkHook(path string, h *Hook, ports []clusterparts.PodPort) {
	if h == nil {
		return
	}
	if countTrue(len(h.Command) > 0, h.HTTP != "", h.Sleep != 0) != 1 {
		v.Add(path, "must have exactly one of command, http and sleep")
	}
	v.checkDuration(path+".sleep", h.Sleep)
	v.checkProbe(path, new(h.AsProbe()), ports, 1)
}

var podField = regexp.MustCompile(`^(metadata\.(name|namespace|uid|(labels|annotations)(\['[^']+'\])?)|spec\.(nodeName|serviceAccountName)|` +
	`status\.(pod|host)IPs?|(limits|requests)\..+)$`)

func (v *validator) checkSource(prefix, configMap, secret, field, key string) {
	switch {
	case countTrue(configMap != "", secret != "", field != "") != 1:
		v.Add(strings.TrimSuffix(prefix, "."), "must have exactly one of configMap, secret and field")
	case configMap != "":
		v.Check(prefix+"configMap", manifest.DNSSubdomain(configMap))
	case secret != "":
		v.Check(prefix+"secret", manifest.DNSSubdomain(secret))
	case !podField.MatchString(field):
		v.Addf(prefix+"field", "is %.80q; must be a field of the downward API", field)
	}

	if key != "" {
		v.Check(prefix+"key", manifest.DataKey(key))
	}
}

func (v *validator) checkVolume(prefix string, p *Pod, volume Volume) {
	v.Check(prefix+"name", manifest.DNSLabel(volume.Name))
	isEmpty := volume.Memory || volume.SizeLimit != 0
	isOther := volume.Other != "" && volume.Other != volume.laterKind()
	kinds := countTrue(volume.Claim != "", volume.HostPath != "", len(volume.Files) > 0, volume.Image != "",
		volume.NFS != nil, volume.Ephemeral != nil, isOther, isEmpty)
	if kinds > 1 {
		v.Add(strings.TrimSuffix(prefix, "."),
			"must have only one of claim, hostPath, files, image, nfs, ephemeral, other, and memory with its sizeLimit")
	}

	v.checkLaterKind(prefix, volume)
	v.checkInlineVolume(prefix, volume)
	if volume.Claim != "" && !slices.Contains(p.Claims, volume.Claim) {
		v.Addf(prefix+"claim", "is %q; must be one of the pod's claims", volume.Claim)
	}

	if host := volume.HostPath; host != "" && (!path.IsAbs(host) || leavesDirectory(strings.TrimLeft(host, "/"))) {
		v.Addf(prefix+"hostPath", `is %q; must be absolute and without ".."`, volume.HostPath)
	}

	checkOneOf(v, prefix+"hostPathType", volume.HostPathType,
		"DirectoryOrCreate", "Directory", "FileOrCreate", "File", "Socket", "CharDevice", "BlockDevice")
	if volume.SizeLimit < 0 {
		v.Addf(prefix+"sizeLimit", "is %d; must not be negative", volume.SizeLimit)
	}

	for i, s := range volume.Files {
		at := fmt.Sprintf("%sfiles[%d].", prefix, i)
		v.checkSource(at, s.ConfigMap, s.Secret, s.Field, s.Key)
		switch clean := path.Clean(s.Path); {
		case s.Path == "" && s.Field != "":
			v.AddAs(manifest.Required, at+"path", "is required with a field")
		case s.Path != "" && s.Field == "" && s.Key == "":
			v.Add(at+"path", "needs a key or a field")
		case s.Path != "" && (leavesDirectory(s.Path) || clean == "." || strings.HasPrefix(clean, "..")):
			v.Addf(at+"path", `is %q; must name a file within the volume, and not begin with ".."`, s.Path)
		}

		if _, found := p.FindContainer(s.Container); !found {
			v.Addf(at+"container", "is %q; must be one of the pod's", s.Container)
		}

		if s.Mode != nil {
			checkRange(v, at+"mode", *s.Mode, 0, 0o777)
		}
	}
}
