package workload

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
)

// Container is one program of a pod. A pod's own fields describe its main container, so most pods need no Container:
// see Pod.Init and Pod.Containers. All containers of a pod share the pod's addresses, Ports and Volumes, and nothing
// else: a container inherits neither Env nor Security. The fields mean the same as the fields of [Pod].
type Container struct {
	Name string `json:"name"` // a DNS label, unique in the pod; required

	Image      string            `json:"image,omitempty"`
	PullPolicy PullPolicy        `json:"pullPolicy,omitempty"`
	Command    []string          `json:"command,omitempty"`
	Args       []string          `json:"args,omitempty"`
	Env        map[string]string `json:"env,omitempty"`
	EnvFrom    []EnvSource       `json:"envFrom,omitempty"`
	WorkDir    string            `json:"workDir,omitempty"`
	// Ports are the numbers of the ports in Pod.Ports that belong to this container. The pod's default probe does not
	// check these ports.
	Ports     []uint16         `json:"ports,omitempty"`
	Mounts    []Mount          `json:"mounts,omitempty"`
	Stdin     bool             `json:"stdin,omitempty"`
	StdinOnce bool             `json:"stdinOnce,omitempty"`
	TTY       bool             `json:"tty,omitempty"`
	Limits    map[string]int64 `json:"limits,omitempty"`
	Security  Security         `json:"security,omitzero"`
	// Requests are this container's part of Pod.Requests, and set the container's CPU weight. The scheduler counts only
	// Pod.Requests. The main container gets what the sidecars and Pod.Containers leave.
	Requests map[string]int64 `json:"requests,omitempty"`
	// RestartOnResize is as in [Pod], for this container. It has no effect on an init container that is no sidecar.
	RestartOnResize []string `json:"restartOnResize,omitempty"`
	// Restart replaces Pod.Restart for this container. An init container cannot have Always: see Sidecar. A sidecar has
	// no Restart, and a debug container has neither Restart nor RestartRules. Default: Pod.Restart.
	Restart      Restart       `json:"restart,omitempty"`
	RestartRules []RestartRule `json:"restartRules,omitempty"`

	// Readiness has no default for a Container. Without a probe, the container is ready once it runs.
	Readiness *Probe `json:"readiness,omitempty"`
	Liveness  *Probe `json:"liveness,omitempty"`
	Startup   *Probe `json:"startup,omitempty"`
	PostStart *Hook  `json:"postStart,omitempty"`
	PreStop   *Hook  `json:"preStop,omitempty"`

	// Sidecar keeps a container of Pod.Init running. The next container starts once the sidecar has passed its Startup
	// probe. A sidecar is restarted whenever it exits, does not keep the pod from finishing, and is stopped after all
	// containers that started later. Among the containers of Pod.Init, only sidecars have probes or hooks.
	Sidecar bool `json:"sidecar,omitempty"`
	// Target names the container whose processes a container of Pod.Debug sees, as with kubectl debug --target. The
	// debug container waits until its target runs, and is killed when the target ends. Target makes no difference with
	// Pod.SharePID or Pod.HostPID. Default: the debug container sees only its own processes.
	Target string `json:"target,omitempty"`

	TerminationMessageFromLog bool   `json:"messageFromLog,omitempty"`
	TerminationMessagePath    string `json:"messagePath,omitempty"`
}

// PullPolicy says when an image is pulled from its registry. Default: PullAlways for an image with the tag "latest" or
// without a tag, and otherwise PullIfNotPresent.
type PullPolicy string

// The pull policies.
const (
	PullAlways       PullPolicy = "Always"
	PullIfNotPresent PullPolicy = "IfNotPresent"
	PullNever        PullPolicy = "Never"
)

// For returns the policy or, if the policy is empty, the default for the image.
func (p PullPolicy) For(image string) PullPolicy {
	return cmp.Or(p, PullPolicy(defaultPullPolicy(image)))
}

// Hook is an action that runs when a container has started, or before the container is asked to stop. Set one of
// Command, HTTP and Sleep.
type Hook struct {
	Command []string `json:"command,omitempty"` // runs in the container
	// HTTP is a path that is requested with GET. Host, Port, HTTPS and Headers are as in a [Probe].
	HTTP    string            `json:"http,omitempty"`
	Host    string            `json:"host,omitempty"`
	Port    string            `json:"port,omitempty"`
	HTTPS   bool              `json:"https,omitempty"`
	Headers map[string]string `json:"headers,omitempty"`
	Sleep   time.Duration     `json:"sleep,omitempty"`
}

// AsProbe returns a probe that performs the hook's action. A probe cannot express Sleep.
func (h Hook) AsProbe() Probe {
	return Probe{Command: h.Command, HTTP: h.HTTP, Host: h.Host, Port: h.Port, HTTPS: h.HTTPS, Headers: h.Headers}
}

// EnvSource gives a container variables from a ConfigMap or a Secret of its namespace, or from a field of its pod. The
// variables are read each time that the container starts, and the container waits for a source that is missing. Set one
// of ConfigMap, Secret and Field. A later source overrides an earlier source, and Env overrides all sources.
type EnvSource struct {
	ConfigMap string `json:"configMap,omitempty"`
	Secret    string `json:"secret,omitempty"`
	// Field is metadata.name, metadata.namespace, metadata.uid, metadata.labels['KEY'], metadata.annotations['KEY'],
	// spec.nodeName, spec.serviceAccountName, status.podIP, status.podIPs, status.hostIP or status.hostIPs. Field may
	// also be limits.RESOURCE or requests.RESOURCE, in units of Divisor and rounded up; without a limit, the value is
	// what the node offers.
	Field   string `json:"field,omitempty"`
	Divisor int64  `json:"divisor,omitempty"` // in the units of Pod.Requests; default: one core, one byte
	// Key is the key whose value is taken. Default: all keys, each as a variable of the same name.
	Key string `json:"key,omitempty"`
	// Name is the name of the variable. If all keys are taken, Name is an optional prefix for their names.
	Name     string `json:"name,omitempty"`
	Optional bool   `json:"optional,omitempty"` // what is missing is left out
	// Default is the variable's value if an Optional Key is missing. It may refer to variables as a value of Env does,
	// but not to those of later sources. Default: an earlier source's value stays, if there is one.
	Default *string `json:"default,omitempty"`
}

// HostAlias is a line for a container's /etc/hosts.
type HostAlias struct {
	IP    string   `json:"ip"`
	Names []string `json:"names"`
}

// Resolver holds settings that are added to a pod's resolv.conf. By default they are added to the cluster's settings,
// or to the machine's in a pod with HostNetwork. Only, Machine and Cluster choose another base; set at most one of
// them.
type Resolver struct {
	Servers []string `json:"servers,omitempty"` // IP addresses; at most 3
	Search  []string `json:"search,omitempty"`  // domains; at most 32
	Options []string `json:"options,omitempty"` // such as "ndots:2"; each replaces the cluster's of its name
	Only    bool     `json:"only,omitempty"`    // nothing of the cluster's stays; it needs Servers

	// Machine makes the machine's resolv.conf the base, so the pod does not resolve the cluster's names. Manifests say
	// "dnsPolicy: Default".
	Machine bool `json:"machine,omitempty"`
	// Cluster makes the cluster's settings the base also in a pod with HostNetwork. Manifests say
	// "dnsPolicy: ClusterFirstWithHostNet".
	Cluster bool `json:"cluster,omitempty"`
}

// PortMapping forwards a port of the machine to a port of a pod.
type PortMapping struct {
	Host     uint16                `json:"host"`               // one of Pod.HostPorts; 0: one that the node chooses
	Pod      uint16                `json:"pod"`                // required
	Protocol clusterparts.Protocol `json:"protocol,omitempty"` // default TCP
}

// ContainerStatus is the observed state of one container of a pod that has several containers.
type ContainerStatus struct {
	Name     string `json:"name"`
	Running  bool   `json:"running,omitempty"`
	Ready    bool   `json:"ready,omitempty"`
	Restarts int    `json:"restarts,omitempty"`
	Exit     *Exit  `json:"exit,omitempty"`    // how its last run ended
	Message  string `json:"message,omitempty"` // why it waits or is not ready
	Cause    string `json:"cause,omitempty"`   // a code for Message, as in [PodStatus]

	// Started, ImageID, Reason and AwaitsStartup are as in [PodStatus].
	Started time.Time `json:"started,omitzero"`
	ImageID string    `json:"imageID,omitempty"`
	Reason  string    `json:"reason,omitempty"`

	AwaitsStartup bool `json:"awaitsStartup,omitempty"`
}

// MainName returns the name of the pod's main container: Container, or its default.
func (p Pod) MainName() string { return cmp.Or(p.Container, "main") }

// AllContainers returns a new slice with the pod's containers in the order of their start: Init, the main container,
// and Containers.
func (p Pod) AllContainers() []Container {
	return slices.Concat(p.Init, []Container{p.mainContainer()}, p.Containers)
}

// FindContainer returns the container with the given name, which may be one of Debug. The name "" means the main
// container.
func (p Pod) FindContainer(name string) (c Container, found bool) {
	for _, c := range append(p.AllContainers(), p.Debug...) {
		if c.Name == cmp.Or(name, p.MainName()) {
			return c, true
		}
	}
	return Container{}, false
}

func (p *Pod) mainContainer() Container {
	return Container{
		Name:                      p.MainName(),
		Image:                     p.Image,
		PullPolicy:                p.PullPolicy,
		Command:                   p.Command,
		Args:                      p.Args,
		Env:                       p.Env,
		EnvFrom:                   p.EnvFrom,
		WorkDir:                   p.WorkDir,
		Mounts:                    p.Mounts,
		Stdin:                     p.Stdin,
		StdinOnce:                 p.StdinOnce,
		TTY:                       p.TTY,
		Limits:                    p.Limits,
		RestartOnResize:           p.RestartOnResize,
		Restart:                   p.ContainerRestart,
		RestartRules:              p.RestartRules,
		Security:                  p.Security,
		Readiness:                 p.Readiness,
		Liveness:                  p.Liveness,
		Startup:                   p.Startup,
		PostStart:                 p.PostStart,
		PreStop:                   p.PreStop,
		Requests:                  p.mainRequests(),
		TerminationMessagePath:    p.TerminationMessagePath,
		TerminationMessageFromLog: p.TerminationMessageFromLog,
	}
}

// mainRequests may have negative amounts if the pod is not valid.
func (p *Pod) mainRequests() map[string]int64 {
	if len(p.Init)+len(p.Containers) == 0 {
		return p.Requests
	}

	left := maps.Clone(p.Requests)
	for i, c := range slices.Concat(p.Init, p.Containers) {
		for name, amount := range c.Requests {
			if (c.Sidecar || i >= len(p.Init)) && left[name] >= 0 && p.Requests[name] > 0 {
				left[name] -= amount
			}
		}
	}

	return left
}

// Only returns a copy of the pod whose main and only container is c.
func (p Pod) Only(c Container) Pod {
	if c.Name != p.MainName() {
		p.Idle, p.KeepFiles = false, false
	}

	p.Init = nil
	p.Containers = nil
	p.Debug = nil
	p.Requests = c.Requests
	p.TerminationMessagePath = c.TerminationMessagePath
	p.TerminationMessageFromLog = c.TerminationMessageFromLog
	p.Container = c.Name
	p.Image = c.Image
	p.PullPolicy = c.PullPolicy
	p.Command = c.Command
	p.Args = c.Args
	p.Env = c.Env
	p.EnvFrom = c.EnvFrom
	p.WorkDir = c.WorkDir
	p.Mounts = c.Mounts
	p.Stdin = c.Stdin
	p.StdinOnce = c.StdinOnce
	p.TTY = c.TTY
	p.Limits = c.Limits
	p.RestartOnResize = c.RestartOnResize
	p.ContainerRestart = c.Restart
	p.RestartRules = c.RestartRules
	p.Security = c.Security
	p.Readiness = c.Readiness
	p.Liveness = c.Liveness
	p.Startup = c.Startup
	p.PostStart = c.PostStart
	p.PreStop = c.PreStop
	return p
}

// TerminalSize is the size of a terminal, in characters.
type TerminalSize struct{ Width, Height uint16 }
