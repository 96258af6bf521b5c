package workload

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Pod is one thing that runs: a process, a container, a goroutine. What that means is up to the function that runs it
// (cluster.Config.Run). As the template of a [Set] it has no Namespace, Name, Owner, Origin or Status.
//
// Its JSON form is flat, since every node decodes every change of every pod, and has at most 128 KiB. Durations in it
// are nanoseconds.
type Pod struct {
	// A new field must be omitempty or omitzero. Otherwise it changes the hash of every template, and an upgrade
	// replaces every pod. A manifest's reader may fill it in: see template.go.

	Namespace string `json:"namespace,omitempty"` // default: from the row's key
	Name      string `json:"name,omitempty"`      // default: from the row's key
	// Owner is any key of the store, such as "/rooms/lobby". The pod is deleted when that key does not exist. Default:
	// none.
	Owner       string              `json:"owner,omitempty"`
	Labels      clusterparts.Labels `json:"labels,omitempty"`
	Annotations map[string]string   `json:"annotations,omitempty"`

	Image   string            `json:"image,omitempty"`   // for a Run that starts containers
	Command []string          `json:"command,omitempty"` // the program and its arguments; default: the image's
	Env     map[string]string `json:"env,omitempty"`
	WorkDir string            `json:"workDir,omitempty"`
	Data    json.RawMessage   `json:"data,omitempty"` // anything else that Run needs
	// Ports are those that the pod listens on, in any of its containers. Services find them by name or by number.
	Ports []clusterparts.PodPort `json:"ports,omitempty"`
	// Service is a headless service under which the pod has a DNS name of its own, as in db-0.db.default.svc. Default:
	// none.
	Service string `json:"service,omitempty"`
	// Claims are the names of the [Claim]s in its namespace that the pod uses. It is not placed before they exist.
	Claims []string `json:"claims,omitempty"`
	// Limits bound what the main container may use, in the units of Requests, if Run enforces them: see
	// PodStatus.Unenforced.
	Limits map[string]int64 `json:"limits,omitempty"`
	// Security is the pod's user, and what it must not do. Default: whatever Run does.
	Security Security `json:"security,omitzero"`
	// Hostname is a DNS label that the pod sees as its machine's name, if Run can give it one. A StatefulSet's pods
	// ignore it, and so does the cluster's DNS unless HostnameInDNS is set. Default: the pod's name if it has a network
	// namespace, else the machine's.
	Hostname string `json:"hostname,omitempty"`

	// Args follow Command or, without one, the image's entry point. Default: none; without a Command, the image's.
	Args       []string   `json:"args,omitempty"`
	PullPolicy PullPolicy `json:"pullPolicy,omitempty"`
	// PullSecrets name Secrets of the pod's namespace with Docker's credentials for its images. A missing one is left
	// out.
	PullSecrets []string    `json:"pullSecrets,omitempty"`
	EnvFrom     []EnvSource `json:"envFrom,omitempty"`
	// Volumes are the directories that the pod's containers can mount, besides its Claims. A process finds them by
	// VOLUME_<NAME>.
	Volumes []Volume `json:"volumes,omitempty"`
	Mounts  []Mount  `json:"mounts,omitempty"`
	// Stdin keeps a container's input open for who attaches to it, and TTY gives it a terminal.
	Stdin bool `json:"stdin,omitempty"`
	TTY   bool `json:"tty,omitempty"`
	// StdinOnce ends the input with that of the first who attaches to it, unless TTY is set. A Put that only adds it to
	// a pod has no effect.
	StdinOnce bool `json:"stdinOnce,omitempty"`
	// TerminationMessageFromLog takes the end of the log for Exit.TerminationMessage if the container has failed and
	// left nothing at TerminationMessagePath.
	TerminationMessageFromLog bool `json:"messageFromLog,omitempty"`
	// TerminationMessagePath is the file in a container whose content becomes Exit.TerminationMessage. Default
	// "/dev/termination-log".
	TerminationMessagePath string `json:"messagePath,omitempty"`
	// PostStart follows the start, and the probes wait for it. If it fails, the container is stopped as if it had
	// failed.
	PostStart *Hook `json:"postStart,omitempty"`
	// PreStop precedes the request to stop, within Grace. Its failure changes nothing.
	PreStop *Hook `json:"preStop,omitempty"`

	// Container names the main container, which the fields above describe, for logs and exec. Default "main". A stored
	// pod without one does not get it unless more changes.
	Container string `json:"container,omitempty"`
	// Init are containers that run one after the other, each until it has succeeded, before the main one starts.
	// Containers run beside the main one. Each is restarted by itself, as Restart says. The pod is ready when all are,
	// and has finished when all have.
	Init       []Container `json:"init,omitempty"`
	Containers []Container `json:"containers,omitempty"`
	// Debug are containers that [Pods.AmendTx] has added to look into the pod (ephemeral containers). Each runs once,
	// under runner.RunContainers, and ends with the present call of Run. They have no probes, hooks, ports or
	// resources.
	Debug []Container `json:"debug,omitempty"`
	// NoServiceLinks leaves out the variables that name the services of the pod's namespace, if its containers would
	// get them.
	NoServiceLinks bool `json:"noServiceLinks,omitempty"`
	// HostnameInDNS puts Hostname in the place of the pod's name under Service.
	HostnameInDNS bool `json:"hostnameInDNS,omitempty"`

	// HostNetwork gives the pod the machine's network and ports. HostPID gives containers its processes, and SharePID
	// each other's.
	HostNetwork bool        `json:"hostNetwork,omitempty"`
	HostPID     bool        `json:"hostPID,omitempty"`
	SharePID    bool        `json:"sharePID,omitempty"`
	HostAliases []HostAlias `json:"hostAliases,omitempty"`
	// Resolver changes how the pod resolves names, if it has a network namespace or PodNetwork.DNS is set. Default: by
	// the cluster's DNS.
	Resolver Resolver `json:"resolver,omitzero"`
	// PortMappings lead some of HostPorts to a port of the pod with another number. Default: none.
	PortMappings []PortMapping `json:"portMappings,omitempty"`
	// RuntimeClass names the runtime for its containers, such as a sandbox. It is the guard "runtimeClassName".
	// Default: the node's usual one.
	RuntimeClass string `json:"runtimeClass,omitempty"`
	// ServiceAccount is who the pod is to Kubernetes' API. Default "default".
	ServiceAccount string    `json:"serviceAccount,omitempty"`
	API            APIAccess `json:"api,omitzero"`

	// Restart says when the pod is run again on its node. Default: Always, and in a Job Never.
	Restart Restart `json:"restart,omitempty"`
	// Backoff is the wait before the first restart. It doubles up to 10 min. Default: 100 ms, doubling up to 5 min; in
	// a Job, Set.Backoff.
	Backoff time.Duration `json:"backoff,omitempty"`
	// Grace is how long the pod may take to stop. Default 30 s.
	Grace time.Duration `json:"grace,omitempty"`
	// StopDelay is how long the pod keeps running after every node has stopped sending to it, for load balancers
	// outside the cluster. It does not count against Grace. Default: 100 ms for a ready pod with Ports, else none.
	StopDelay time.Duration `json:"stopDelay,omitempty"`
	// Deadline is how long the pod may be on its node. Then it is stopped and has failed, with the reason
	// "DeadlineExceeded". Default: none.
	Deadline time.Duration `json:"deadline,omitempty"`
	// Readiness decides whether services send to the pod. Default: the node's cluster.Config.Probe.
	Readiness *Probe `json:"readiness,omitempty"`
	// Liveness stops the pod, as if it had failed, when the probe fails. Default: none.
	Liveness *Probe `json:"liveness,omitempty"`
	// Startup delays the other two probes until it succeeds, and stops the pod when it fails. Default: none.
	Startup *Probe `json:"startup,omitempty"`
	// AtMostOne stops the pod as soon as its node cannot rule out that it is being replaced, and when the node process
	// ends. A set of such pods never runs more than it wants, not even during an update. Default: the pod runs on while
	// its node is cut off, so it may overlap with its replacement.
	AtMostOne bool `json:"atMostOne,omitempty"`
	// StayOnNode keeps the pod placed, and not replaced, however long its node is Down or Lost: for a site that works
	// on while it is cut off. It moves when that node is drained, forgotten or replaced. An update of its set may still
	// replace it. A manifest says so with [AnnotationStayOnNode]. Default: it moves within Failover.
	StayOnNode bool `json:"stayOnNode,omitempty"`
	// DeleteOnEviction deletes the pod when it is evicted or its node is lost, as Kubernetes does. Default: it is
	// placed anew.
	DeleteOnEviction bool `json:"once,omitempty"`

	// Requests is what the pod needs of its node: "cpu" in millicores, "memory" in bytes, others in units. It and the
	// following fields are those of [scheduler.Pod]. Without a Spread, the pods of a set prefer different nodes.
	Requests        map[string]int64       `json:"requests,omitempty"`
	Priority        int32                  `json:"priority,omitempty"`
	NoPreemption    bool                   `json:"noPreemption,omitempty"`
	Profile         string                 `json:"profile,omitempty"`
	Gang            string                 `json:"gang,omitempty"`
	Gates           []string               `json:"gates,omitempty"`
	NodeSelector    clusterparts.Labels    `json:"nodeSelector,omitempty"`
	Tolerations     []scheduler.Toleration `json:"tolerations,omitempty"`
	NodeAffinity    []scheduler.NodeTerm   `json:"nodeAffinity,omitempty"`
	PodAffinity     []scheduler.PodTerm    `json:"podAffinity,omitempty"`
	PodAntiAffinity []scheduler.PodTerm    `json:"podAntiAffinity,omitempty"`
	Spread          []scheduler.Spread     `json:"spread,omitempty"`
	// One that is also among Ports leads from the machine to the pod.
	HostPorts   []scheduler.HostPort       `json:"hostPorts,omitempty"`
	PreferNodes []scheduler.PreferredNodes `json:"preferNodes,omitempty"`
	PreferPods  []scheduler.PreferredPods  `json:"preferPods,omitempty"`
	Share       scheduler.Share            `json:"share,omitzero"`

	// Origin and Status are written by the cluster. Put and Update keep them as they are.
	Origin Origin    `json:"origin,omitzero"`
	Status PodStatus `json:"status,omitzero"`
}

// Origin says which set made a pod. It is zero for a pod that was put by itself.
type Origin struct {
	Kind Kind `json:"kind,omitempty"`
	// Of the owner's row; it tells the row from a later one with its key.
	Created  raftstore.Revision `json:"created,omitempty"`
	Template string             `json:"template,omitempty"` // the hash of the template; see [Revision]
	Number   int                `json:"number,omitempty"`   // unique among the set's pods; it ends the pod's name
	// The ordinal in a StatefulSet, the completion index in an indexed Job.
	Index int    `json:"index,omitempty"`
	Node  string `json:"node,omitempty"` // the node that a DaemonSet made it for
}

// PodStatus is what has become of a pod.
type PodStatus struct {
	Created time.Time `json:"created,omitzero"`
	// Serial tells the pod from earlier ones with its key, and from itself before it has moved: see [Pod.UID].
	Serial uint64 `json:"serial,omitempty"`
	Node   string `json:"node,omitempty"` // where it is placed; empty: nowhere yet
	// Placement identifies this stay on Node. It grows each time a pod with this key is placed, so other systems can
	// use it as a fencing token.
	Placement uint64        `json:"placement,omitempty"`
	Waited    time.Duration `json:"waited,omitempty"`  // from Created until this placement, in whole seconds
	Device    int32         `json:"device,omitempty"`  // for its Share
	Held      bool          `json:"held,omitempty"`    // see [Pods.HoldTx]
	Evicted   bool          `json:"evicted,omitempty"` // Stop is for an eviction
	Stop      Stop          `json:"stop,omitempty"`
	Stopping  time.Time     `json:"stopping,omitzero"` // since when it has Delete or Move, to the second
	Grace     time.Duration `json:"grace,omitempty"`   // of its deletion, in place of Pod.Grace
	Phase     Phase         `json:"phase,omitempty"`

	Addrs []netip.Addr `json:"addrs,omitempty"` // at most one per family
	// Ports has, for each of Pod.Ports, the port of the node that stands for it. It is empty if the pod has addresses
	// of its own.
	Ports []uint16 `json:"ports,omitempty"`

	Ready      bool      `json:"ready,omitempty"`     // it passes its readiness probe, and its node is not down
	ReadySince time.Time `json:"readySince,omitzero"` // when it last became ready, by its node's clock
	// When the main container's present run began, to the second; zero between runs.
	Started  time.Time `json:"started,omitzero"`
	Restarts int       `json:"restarts,omitempty"`
	Exit     *Exit     `json:"exit,omitempty"`    // how its last run ended
	Message  string    `json:"message,omitempty"` // why it waits, is not ready, or moves
	// Reason is a word for why its runner has not started it: the result of the method WaitReason() string of Run's
	// error, such as "ErrImagePull", or else "CreateContainerConfigError".
	Reason string `json:"reason,omitempty"`
	// Unenforced names what the pod runs without, if its runner tells: limits, as in "limits.memory", and guards of
	// [Security] that the node waives or that were not read from its manifest when the pod was stored. It has
	// [GuardImage] if the runner ignores the pod's Image.
	Unenforced []string `json:"unenforced,omitempty"`
	// Containers has each container of a pod with several, in the order of [Pod.AllContainers]. Restarts is their sum
	// then.
	Containers []ContainerStatus `json:"containers,omitempty"`
	// Debug has those of Pod.Debug that its node has begun.
	Debug []ContainerStatus `json:"debug,omitempty"`

	// These two stay when the pod moves, until it has run for ten minutes.
	// How often a node has evicted it for lack of room; each doubles the delay of its start.
	Evictions int      `json:"evictions,omitempty"`
	Unfit     []string `json:"unfit,omitempty"` // the last nodes that could not start it; others are preferred

	// ReadyFor is the longest time that it was ready at a stretch, not counting the present one. [Pods.Report] keeps
	// it. A node of an earlier version does not; without it, a pod that has been ready counts as having been available.
	ReadyFor time.Duration `json:"readyFor,omitempty"`
}

// Exit is how a run of a pod ended.
type Exit struct {
	Code    int       `json:"code"` // 0: success; for a process that a signal ended, 128 plus the signal
	Message string    `json:"message,omitempty"`
	Time    time.Time `json:"time"`
	// Reason is a word for what the code does not tell, such as "OOMKilled": the result of the method ExitReason()
	// string of Run's error.
	Reason string `json:"reason,omitempty"`
	// Started is when the run began, to the second.
	Started time.Time `json:"started,omitzero"`
	// TerminationMessage is what the container has said of its end, in at most 4 KiB: see Pod.TerminationMessagePath.
	TerminationMessage string `json:"output,omitempty"`
}

// Restart says after which ends a pod is run again on the same node, after Pod.Backoff.
type Restart string

// The restart policies.
const (
	Always    Restart = "Always"
	OnFailure Restart = "OnFailure"
	Never     Restart = "Never"
)

// Stop tells a pod's node to stop it. The row stays until it has stopped, because it still holds an address and
// resources.
type Stop string

// What follows once the pod has stopped.
const (
	Delete Stop = "Delete" // its row is removed
	Move   Stop = "Move"   // it is rescheduled
	Fail   Stop = "Fail"   // its Job has failed: it stays as Failed, with its log, if it has run
)

// Phase is how far a pod has come.
type Phase string

// The phases.
const (
	Pending   Phase = ""         // it waits for a node, or for its node to notice it
	Starting  Phase = "Starting" // it has its address
	Running   Phase = "Running"  // it runs, or waits for a restart
	Succeeded Phase = "Succeeded"
	Failed    Phase = "Failed"
)

// String returns the phase's name, also for Pending.
func (p Phase) String() string { return cmp.Or(string(p), "Pending") }

// Probe checks a running pod again and again. Set at most one of TCP, HTTP and Command; with none, the check is the
// node's cluster.Config.Probe.
type Probe struct {
	TCP  bool   `json:"tcp,omitempty"`  // Port accepts a connection
	HTTP string `json:"http,omitempty"` // a GET of this path on Port has a status from 200 to 399
	// It exits with 0; if the runner executes commands, as cluster.Processes does.
	Command []string          `json:"command,omitempty"`
	Port    string            `json:"port,omitempty"`  // a port's name or number; default: the pod's first TCP port
	HTTPS   bool              `json:"https,omitempty"` // the certificate is not verified
	Headers map[string]string `json:"headers,omitempty"`
	// Host is "127.0.0.1" or "::1", for a pod that listens only there. It counts only with HostNetwork. Default: the
	// pod's address.
	Host string `json:"host,omitempty"`
	// GRPC goes with TCP: Port also answers gRPC's health check, without TLS, with SERVING for this service. new("") is
	// the whole server.
	GRPC *string `json:"grpc,omitempty"`

	Delay time.Duration `json:"delay,omitempty"` // before the first check; default none
	// Default 10 s; a pod that has not been ready yet is checked more often.
	Period    time.Duration `json:"period,omitempty"`
	Timeout   time.Duration `json:"timeout,omitempty"`   // default 1 s
	Failures  int           `json:"failures,omitempty"`  // in a row, for the probe to fail; default 3
	Successes int           `json:"successes,omitempty"` // in a row, for a readiness probe to pass; default 1
}

// The labels that a set gives its pods.
const (
	LabelSet      = "clusterparts.github.io/set"         // the set's name
	LabelPodName  = "statefulset.kubernetes.io/pod-name" // in a StatefulSet
	LabelPodIndex = "apps.kubernetes.io/pod-index"       // in a StatefulSet and an indexed Job: Origin.Index
)

// AnnotationStayOnNode, on a manifest's pod or pod template, is Pod.StayOnNode: "true" or "false".
const AnnotationStayOnNode = "clusterparts.github.io/stay-on-node"

// Key is namespace/name.
func (p Pod) Key() string { return p.Namespace + "/" + p.Name }

// UID identifies the pod in Kubernetes' API and as the field metadata.uid. A pod that moves gets another.
func (p Pod) UID() string {
	text := strconv.AppendInt([]byte(p.Key()), p.Status.Created.UnixNano(), 10)
	if p.Status.Serial != 0 { // a pod of an earlier version keeps the one that it knows
		text = strconv.AppendUint(append(text, ' '), p.Status.Serial, 10)
	}
	sum := sha256.Sum256(text)
	h := hex.EncodeToString(sum[:16])
	return h[:8] + "-" + h[8:12] + "-" + h[12:16] + "-" + h[16:20] + "-" + h[20:]
}

// Finished reports whether the pod has succeeded or failed, and will not run again.
func (p Pod) Finished() bool { return p.Status.Phase == Succeeded || p.Status.Phase == Failed }

// GracePeriod returns Grace, or its default.
func (p Pod) GracePeriod() time.Duration { return cmp.Or(p.Grace, 30*time.Second) }

// PlacementFence returns a condition that holds for as long as this placement of the pod lasts. A write with it in
// raftstore.If fails with raftstore.ErrConflict once the pod has been moved or removed, even if this copy has not
// noticed yet.
func (p Pod) PlacementFence() raftstore.Cond { return placementFence(p.Key(), p.Status.Placement) }

func placementFence(key string, placement uint64) raftstore.Cond {
	return raftstore.Cond{
		Key:   placementPrefix + key,
		Field: raftstore.Value,
		Bytes: strconv.AppendUint(nil, placement, 10),
	}
}

// isActive reports whether the pod counts as one of its set's copies. One that moves does.
func (p *Pod) isActive() bool {
	return p.Status.Stop != Delete && p.Status.Stop != Fail && !p.Finished()
}

// isHealthy reports whether the pod serves and is not about to stop.
func (p *Pod) isHealthy() bool { return p.Status.Ready && p.Status.Stop == "" && !p.Finished() }

// ForScheduler returns the pod as package scheduler sees it.
func (p Pod) ForScheduler() scheduler.Pod {
	out := scheduler.Pod{
		Namespace:       p.Namespace,
		Name:            p.Name,
		Labels:          p.Labels,
		Node:            p.Status.Node,
		Requests:        p.Requests,
		Priority:        p.Priority,
		NoPreemption:    p.NoPreemption,
		Profile:         p.Profile,
		Gang:            p.Gang,
		Gates:           p.Gates,
		NodeSelector:    p.NodeSelector,
		Tolerations:     p.Tolerations,
		NodeAffinity:    p.NodeAffinity,
		PodAffinity:     p.PodAffinity,
		PodAntiAffinity: p.PodAntiAffinity,
		Spread:          p.Spread,
		HostPorts:       p.HostPorts,
		Share:           p.Share,
		Claims:          p.Claims,
		PreferNodes:     p.PreferNodes,
		PreferPods:      p.PreferPods,
		Terminating:     p.Status.Stop != "",
		Finished:        p.Finished(),
	}
	if out.Node != "" {
		out.Started, out.Share.Device = p.Status.Created, p.Status.Device
	}

	switch set := p.Labels[LabelSet]; {
	case p.Origin.Kind == DaemonSet:
		out = scheduler.DaemonSetPod(out, p.Origin.Node)
		out.Name, out.DaemonSet = p.Name, set
	case set != "" && len(p.Spread) == 0: // best fit alone would put all copies on one node
		if copies, err := clusterparts.NewSelector(clusterparts.Labels{LabelSet: set}); err == nil {
			out.Spread = []scheduler.Spread{
				{MaxSkew: 1, TopologyKey: clusterparts.LabelHostname, Selector: copies, Soft: true},
			}
		}
	}

	return out
}

// ForNetwork returns the pod as packages service, dns and netpolicy see it, if it has addresses of its own.
func (p Pod) ForNetwork() clusterparts.Pod {
	out := clusterparts.Pod{
		Namespace:   p.Namespace,
		Name:        p.Name,
		Labels:      p.Labels,
		Node:        p.Status.Node,
		Addrs:       p.Status.Addrs,
		Ports:       p.Ports,
		Subdomain:   p.Service,
		Ready:       p.Status.Ready,
		Terminating: p.Status.Stop != "",
		Finished:    p.Finished(),
	}
	if unnamed := func(q clusterparts.PodPort) bool { return q.Name == "" }; slices.ContainsFunc(p.Ports, unnamed) {
		out.Ports = slices.DeleteFunc(slices.Clone(p.Ports), unnamed)
	}

	if p.Service != "" && p.HostnameInDNS {
		out.Hostname = cmp.Or(p.Hostname, p.Name)
	} else if p.Service != "" {
		out.Hostname = p.Name
	}

	return out
}
