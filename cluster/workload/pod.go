package workload

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Pod is one thing that runs: a process, a container or a goroutine. The function that runs the pod
// (cluster.Config.Run) decides which. A Pod that is the template of a [Set] has no Namespace, Name, Owner, Origin or
// Status.
//
// A pod's JSON form has at most 512 KiB. The form is flat, since every node decodes every change of every pod, and its
// durations are nanoseconds.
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
	// Adoptable lets a set adopt the pod, if the pod has no Owner and the set's Selector matches the pod. The set may
	// then delete the pod like any of its own. The API server sets Adoptable for a pod without a controller. Default:
	// no set adopts the pod.
	Adoptable bool `json:"adoptable,omitempty"`
	// SurvivesSet releases the pod when its set is deleted, and makes the pod Adoptable. The API server sets
	// SurvivesSet for a pod that has further owners. Default: the pod is deleted with its set.
	SurvivesSet bool `json:"survivesSet,omitempty"`

	Image   string            `json:"image,omitempty"`   // for a Run that starts containers
	Command []string          `json:"command,omitempty"` // the program and its arguments; default: the image's
	Env     map[string]string `json:"env,omitempty"`
	WorkDir string            `json:"workDir,omitempty"`
	Data    json.RawMessage   `json:"data,omitempty"` // anything else that Run needs
	// Ports are the ports that the pod listens on, in any of its containers. Services find a port by its name or
	// number.
	Ports []clusterparts.PodPort `json:"ports,omitempty"`
	// Service is a headless service under which the pod has a DNS name of its own, as in db-0.db.default.svc. Default:
	// none.
	Service string `json:"service,omitempty"`
	// Claims are the names of the [Claim]s in its namespace that the pod uses. The pod is not placed before the claims
	// exist.
	Claims []string `json:"claims,omitempty"`
	// AdmitClaims leaves the creation of the pod's [Pod.EphemeralClaims] to the API server, which passes the claims
	// through admission. The API server sets AdmitClaims for the pods that it admits, and a Put does not take it back.
	// Default: the cluster's leader creates the claims.
	AdmitClaims bool `json:"admitClaims,omitempty"`
	// Limits bound the resources that the main container may use, in the units of Requests. The limits apply only if
	// Run enforces them: see PodStatus.Unenforced. The node itself enforces [LimitEphemeralStorage].
	Limits map[string]int64 `json:"limits,omitempty"`
	// SharedLimits bound what all the pod's containers use together, like Limits. A manifest sets this field with the
	// pod's own "resources". Default: only each container's limits apply. See [Pod.TotalLimit].
	SharedLimits map[string]int64 `json:"sharedLimits,omitempty"`
	// RestartOnResize names the resources, "cpu" or "memory", for whose change by [Pods.Resize] the main container is
	// restarted. It must be empty if Restart is Never. Default: the container keeps running.
	RestartOnResize []string `json:"restartOnResize,omitempty"`
	// Security sets the pod's user, and restricts what the pod may do. Default: Run decides.
	Security Security `json:"security,omitzero"`
	// Hostname is a DNS label that the pod sees as its machine's name, if Run can set a host name. The pods of a
	// StatefulSet ignore Hostname. The cluster's DNS ignores Hostname unless HostnameInDNS or Subdomain is set.
	// Default: the pod's name if the pod has a network namespace, and otherwise the machine's name.
	Hostname string `json:"hostname,omitempty"`
	// Subdomain is a headless service under which the pod has the DNS name Hostname, as in Kubernetes. Unlike Service,
	// Subdomain allows any name for the pod, and gives no DNS name to a pod without a Hostname. Service overrides
	// Subdomain. Default: none.
	Subdomain string `json:"subdomain,omitempty"`
	// HostnameOverride replaces the name that the pod sees as its machine's, and changes no name in DNS. It is a DNS
	// name of at most 64 characters, and excludes HostNetwork and HostnameAsFQDN.
	HostnameOverride string `json:"hostnameOverride,omitempty"`
	// HostnameAsFQDN makes a pod with a Service or a Subdomain see its fully qualified name as its machine's name.
	HostnameAsFQDN bool `json:"hostnameAsFQDN,omitempty"`
	// OS is the operating system that the pod needs, "linux" or "windows". The pod fails on a node with another system.
	// The scheduler ignores OS. A manifest's "linux" leaves OS empty. Default: any system.
	OS string `json:"os,omitempty"`

	// Args are the arguments that follow Command or, without a Command, the image's entry point. Default: no arguments
	// with a Command, and the image's arguments without.
	Args       []string   `json:"args,omitempty"`
	PullPolicy PullPolicy `json:"pullPolicy,omitempty"`
	// PullSecrets name Secrets of the pod's namespace with Docker's credentials for its images. A missing Secret is
	// skipped.
	PullSecrets []string    `json:"pullSecrets,omitempty"`
	EnvFrom     []EnvSource `json:"envFrom,omitempty"`
	// Volumes are the directories that the pod's containers can mount, besides its Claims. A process finds a volume
	// through the variable VOLUME_<NAME>.
	Volumes []Volume `json:"volumes,omitempty"`
	Mounts  []Mount  `json:"mounts,omitempty"`
	// Stdin keeps the container's input open for clients that attach to the container. TTY gives the container a
	// terminal.
	Stdin bool `json:"stdin,omitempty"`
	TTY   bool `json:"tty,omitempty"`
	// StdinOnce closes the container's input when the input of the first attached client ends, unless TTY is set. A Put
	// that only adds StdinOnce to a pod has no effect.
	StdinOnce bool `json:"stdinOnce,omitempty"`
	// TerminationMessageFromLog takes the end of the log for Exit.TerminationMessage if the container has failed and
	// has written nothing to TerminationMessagePath.
	TerminationMessageFromLog bool `json:"messageFromLog,omitempty"`
	// TerminationMessagePath is the file in a container whose content becomes Exit.TerminationMessage. Default
	// "/dev/termination-log".
	TerminationMessagePath string `json:"messagePath,omitempty"`
	// PostStart runs after the container has started, and the probes wait for the hook. If the hook fails, the
	// container is stopped as if the container had failed.
	PostStart *Hook `json:"postStart,omitempty"`
	// PreStop runs before the container is asked to stop, within Grace. A failure of the hook is ignored.
	PreStop *Hook `json:"preStop,omitempty"`

	// Container names the main container, which the fields above describe, for logs and exec. Default "main". A Put
	// that only adds the name to a stored pod has no effect.
	Container string `json:"container,omitempty"`
	// Init are containers that run one after the other, each until it has succeeded, before the main container starts.
	// Containers run beside the main container. Each container is restarted separately, as Restart says. The pod is
	// ready when all containers are ready, and has finished when all have finished.
	Init       []Container `json:"init,omitempty"`
	Containers []Container `json:"containers,omitempty"`
	// Debug are the containers that [Pods.AmendTx] has added to inspect the pod (ephemeral containers). Each debug
	// container runs at most once, under runner.RunContainers, and ends with the current call of Run. A pod that moves
	// loses them. Debug containers have no probes, hooks, ports or resources.
	Debug []Container `json:"debug,omitempty"`
	// NoServiceLinks leaves out the variables that name the services of the pod's namespace, if the pod's containers
	// would otherwise get those variables.
	NoServiceLinks bool `json:"noServiceLinks,omitempty"`
	// HostnameInDNS makes the pod's DNS name under Service use Hostname instead of the pod's name.
	HostnameInDNS bool `json:"hostnameInDNS,omitempty"`

	// HostNetwork gives the pod the machine's network and ports. HostPID lets the containers see the machine's
	// processes. SharePID lets the containers see each other's processes.
	HostNetwork bool        `json:"hostNetwork,omitempty"`
	HostPID     bool        `json:"hostPID,omitempty"`
	SharePID    bool        `json:"sharePID,omitempty"`
	HostAliases []HostAlias `json:"hostAliases,omitempty"`
	// HostIPC gives the containers the machine's System V IPC objects and POSIX message queues. /dev/shm stays the
	// pod's own, since the machine's has the Secrets of all pods.
	HostIPC bool `json:"hostIPC,omitempty"`
	// ReapOrphans starts each container's program under a small init process, as "docker run --init" does. The init
	// process reaps orphans, and passes on signals and the exit code. The image needs nothing for that. A runner that
	// does not reap names [GuardReapOrphans] in PodStatus.Unenforced. A manifest sets this field with
	// [AnnotationReapOrphans]. Default: the program is process 1.
	ReapOrphans bool `json:"reapOrphans,omitempty"`
	// Idle keeps the main container running without a program: its first process is the init of ReapOrphans, which no
	// signal from inside ends. The image's own command does not run. A Command is started once in each run; its end
	// does not end the container, and a stop kills it without grace. Idle counts as the guard "idle". Default: the
	// container ends with its program.
	Idle bool `json:"idle,omitempty"`
	// SingleProcessOOMKill kills only the largest process of a container that reaches its limit of memory. A runner
	// that cannot do so names "singleProcessOOMKill" in PodStatus.Unenforced. Default: on cgroup v2, all processes of
	// the container are killed.
	SingleProcessOOMKill bool `json:"singleProcessOOMKill,omitempty"`
	// KeepFiles keeps the main container's files, the pod's row and its room on its node until the pod is deleted,
	// expires or is saved. The pod waits for a silent node, is not preempted, and fails in place if it is evicted. A
	// session reaches the files of a finished pod, and [Pods.Restart] starts the pod on them. Among sets, only one with
	// a Pool can have such pods. Until they are taken, it replaces them as usual, and their Priority counts one less.
	// KeepFiles counts as the guard "keepFiles": see [Security]. Default: the files go when the container ends.
	KeepFiles bool `json:"keepFiles,omitempty"`
	// Resolver changes how the pod resolves names, in the network mode Namespaces or if PodNetwork.DNS is set.
	// Default: the pod uses the cluster's DNS, or with HostNetwork the machine's.
	Resolver Resolver `json:"resolver,omitzero"`
	// PortMappings forward some of HostPorts to a port of the pod with another number. Default: none.
	PortMappings []PortMapping `json:"portMappings,omitempty"`
	// RuntimeClass names the runtime for the pod's containers, such as a sandbox. RuntimeClass counts as the guard
	// "runtimeClassName". Default: the node's usual runtime.
	RuntimeClass string `json:"runtimeClass,omitempty"`
	// ServiceAccount is the pod's identity in Kubernetes' API. Default "default".
	ServiceAccount string    `json:"serviceAccount,omitempty"`
	API            APIAccess `json:"api,omitzero"`

	// Restart says when the pod is run again on its node. Default: Always, and in a Job Never.
	Restart Restart `json:"restart,omitempty"`
	// ContainerRestart replaces Restart for the main container alone. Default: Restart.
	ContainerRestart Restart `json:"containerRestart,omitempty"`
	// RestartRules are at most 20 exceptions to the main container's restart policy. Default: none.
	RestartRules []RestartRule `json:"restartRules,omitempty"`
	// Backoff is the wait before the first restart. The wait doubles up to 10 min. Default: 100 ms, doubling up to 5
	// min; in a Job, Set.Backoff.
	Backoff time.Duration `json:"backoff,omitempty"`
	// Grace is how long the pod may take to stop. A container whose signal has waited for PreStop or for other
	// containers gets up to 2 s more. Default 30 s.
	Grace time.Duration `json:"grace,omitempty"`
	// StopDelay is how long the pod keeps running after every node has stopped sending traffic to the pod, for load
	// balancers outside the cluster. StopDelay does not count against Grace. Default: 100 ms for a ready pod with
	// Ports, else none.
	StopDelay time.Duration `json:"stopDelay,omitempty"`
	// Deadline is how long the pod may be on its node. After the deadline the pod is stopped and has failed, with the
	// reason "DeadlineExceeded". Default: no limit.
	Deadline time.Duration `json:"deadline,omitempty"`
	// Readiness is the probe that decides whether services send traffic to the pod. Default: the node's
	// cluster.Config.Probe.
	Readiness *Probe `json:"readiness,omitempty"`
	// ReadinessGates name at most 32 conditions that must be true before the pod is ready, such as
	// "example.com/registered". Each name is written like the key of a label. Another program, such as the controller
	// of a load balancer, writes the conditions with [Pods.SetCondition]. Default: none.
	ReadinessGates []string `json:"readinessGates,omitempty"`
	// Liveness is a probe whose failure stops the pod, as if the pod had failed. Default: none.
	Liveness *Probe `json:"liveness,omitempty"`
	// Startup is a probe that delays the other two probes until it succeeds. Its failure stops the pod. Default: none.
	Startup *Probe `json:"startup,omitempty"`
	// AtMostOne stops the pod as soon as its node cannot rule out that the pod is being replaced, and when the node's
	// process ends. A set of such pods never runs more pods than it wants, not even during an update. A manifest
	// sets this field with [AnnotationAtMostOne]. Default: the pod keeps running while its node is cut off, so the pod
	// may run at the same time as its replacement, unless [Pod.WaitsForNode].
	AtMostOne bool `json:"atMostOne,omitempty"`
	// StayOnNode keeps the pod on its node, without a replacement, however long the node is Down or Lost. Use
	// StayOnNode for a site that keeps working while it is cut off. The pod moves when its node is drained, forgotten
	// or replaced, and an update of its set may still replace the pod. A manifest sets this field with
	// [AnnotationStayOnNode]. Default: the pod moves within Failover, or once its toleration of the NoExecute taint
	// node.kubernetes.io/unreachable has expired.
	StayOnNode bool `json:"stayOnNode,omitempty"`
	// DeleteOnEviction deletes the pod when the pod is evicted or its node is lost, as Kubernetes does. Default: the
	// pod is rescheduled.
	DeleteOnEviction bool `json:"once,omitempty"`

	// Requests are the resources that the pod needs on its node: "cpu" in millicores, "memory" in bytes, and others in
	// units. Requests and the following fields mean the same as in [scheduler.Pod]. Without a Spread, the pods of a set
	// prefer different nodes.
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
	// HostPorts are the ports of the machine that the pod occupies. A host port that is also among Ports is forwarded
	// to the pod. For a Port of 0 the node chooses a free port, which [Pod.HostAddr] returns. That port leads to the
	// next of Ports that has its protocol, TCP or UDP, and no host port yet; a PortMapping from 0 picks another.
	HostPorts   []scheduler.HostPort       `json:"hostPorts,omitempty"`
	PreferNodes []scheduler.PreferredNodes `json:"preferNodes,omitempty"`
	PreferPods  []scheduler.PreferredPods  `json:"preferPods,omitempty"`
	Share       scheduler.Share            `json:"share,omitzero"`

	// Expires is when the pod is deleted, by the leader's clock: see [Pods.SetExpiry]. A pod of a set cannot have
	// Expires or Protected, and a change of either restarts nothing. Default: never.
	Expires time.Time `json:"expires,omitzero"`
	// Protected spares the pod from drains, which wait until the pod has ended, and from preemption. Default: the pod
	// is evicted like any other.
	Protected bool `json:"protected,omitempty"`
	// SaveAtExpiry does what [Pods.Save] does when the pod expires, or has ended on a drained node. The pod needs
	// KeepFiles and an Image, and can have no PullSecrets, set, empty volume on disk or Ephemeral volume. A change
	// restarts nothing. Default: an expired pod is deleted.
	SaveAtExpiry bool `json:"saveAtExpiry,omitempty"`

	// Origin and Status are written by the cluster. Put and Update leave both unchanged.
	Origin Origin    `json:"origin,omitzero"`
	Status PodStatus `json:"status,omitzero"`

	converted *podConversion // set by PodFromManifest
}

// Origin says which set created a pod. Origin is zero for a pod that was put directly.
type Origin struct {
	Kind Kind `json:"kind,omitempty"`
	// Created is the revision that created the owner's row. The revision distinguishes that row from a later row with
	// the same key.
	Created  raftstore.Revision `json:"created,omitempty"`
	Template string             `json:"template,omitempty"` // the hash of the template; see [Revision]
	Number   int                `json:"number,omitempty"`   // unique among the set's pods; it ends the pod's name
	// Index is the pod's ordinal in a StatefulSet, and its completion index in an indexed Job.
	Index int    `json:"index,omitempty"`
	Node  string `json:"node,omitempty"` // the node that a DaemonSet made it for
}

// PodStatus is the observed state of a pod.
type PodStatus struct {
	Created time.Time `json:"created,omitzero"`
	// Serial distinguishes the pod from earlier pods with the same key, and changes when the pod moves: see [Pod.UID].
	Serial uint64 `json:"serial,omitempty"`
	Node   string `json:"node,omitempty"` // where it is placed; empty: nowhere yet
	// Placement identifies the pod's current stay on Node. Placement grows each time a pod with this key is placed, so
	// other systems can use the number as a fencing token.
	Placement uint64        `json:"placement,omitempty"`
	Waited    time.Duration `json:"waited,omitempty"`  // from Created until this placement, in whole seconds
	Device    int32         `json:"device,omitempty"`  // for its Share
	Held      bool          `json:"held,omitempty"`    // see [Pods.HoldTx]
	Evicted   bool          `json:"evicted,omitempty"` // it stops, or has failed, for an eviction
	Stop      Stop          `json:"stop,omitempty"`
	Stopping  time.Time     `json:"stopping,omitzero"` // since when it has Delete, Move or Save, to the second
	Grace     time.Duration `json:"grace,omitempty"`   // of its deletion, in place of Pod.Grace
	Phase     Phase         `json:"phase,omitempty"`

	Addrs []netip.Addr `json:"addrs,omitempty"` // at most one per family
	// Ports has, for each of Pod.Ports, the port of the node that the pod uses instead. Ports is empty if the pod has
	// addresses of its own.
	Ports []uint16 `json:"ports,omitempty"`

	// Ready means that the pod passes its readiness probe, its readiness gates are open, and its node is not down.
	Ready      bool      `json:"ready,omitempty"`
	ReadySince time.Time `json:"readySince,omitzero"` // when it last became ready, by its node's clock
	// Started is when the main container's current run began, to the second. Started is zero between runs.
	Started time.Time `json:"started,omitzero"`
	// ImageID names by its content the image that last ran, if the runner tells: see runner.Identity. A pod with
	// several containers has the names in Containers.
	ImageID  string `json:"imageID,omitempty"`
	Restarts int    `json:"restarts,omitempty"`
	Exit     *Exit  `json:"exit,omitempty"`    // how its last run ended
	Message  string `json:"message,omitempty"` // why it waits, is not ready, or moves
	// Cause is a code for what Message says, such as "Unschedulable" or "ReadinessFailed". Programs decide by Cause,
	// since the words of a message may change; docs/cluster/pods.md lists the codes. Cause is empty
	// without a Message.
	Cause string `json:"cause,omitempty"`
	// Reason is one word that says why the runner has not started the pod. The word comes from the method WaitReason()
	// string of Run's error, such as "ErrImagePull", and is otherwise "CreateContainerConfigError".
	Reason string `json:"reason,omitempty"`
	// Unenforced names the settings that are not enforced for the pod, if its runner reports them. These are limits,
	// such as "limits.memory", and guards of [Security] that the node waives or that were not read from the manifest
	// when the pod was stored. Unenforced has [GuardImage] if the runner ignores the pod's Image, and
	// [GuardNetworkPolicy] while the pod bypasses a network policy.
	Unenforced []string `json:"unenforced,omitempty"`
	// Containers has the status of each container if the pod has several, in the order of [Pod.AllContainers]. Restarts
	// is then the sum of the containers' restarts.
	Containers []ContainerStatus `json:"containers,omitempty"`
	// Debug has the status of each container of Pod.Debug that the node has started.
	Debug []ContainerStatus `json:"debug,omitempty"`

	// NewClaims are the claims that [Pods.AdmitTx] creates for a StatefulSet's pod that awaits admission.
	NewClaims []Claim `json:"newClaims,omitempty"`

	// Evictions counts how often a node has evicted the pod for lack of resources, or for a limit on disk. Each
	// eviction doubles the delay before the pod starts. Evictions and Unfit stay when the pod moves, until the pod has
	// run for ten minutes.
	Evictions int      `json:"evictions,omitempty"`
	Unfit     []string `json:"unfit,omitempty"` // the last nodes that could not start it; others are preferred

	// ReadyFor is the longest period for which the pod was ready without interruption, not counting the current period.
	// [Pods.Report] maintains ReadyFor. If ReadyFor is missing, a pod that has been ready counts as having been
	// available.
	ReadyFor time.Duration `json:"readyFor,omitempty"`

	// Nomination is set while the pod has no Node, and waits for volumes that are being made for one.
	Nomination Nomination `json:"nomination,omitzero"`

	// Conditions are the states of Pod.ReadinessGates, as far as they have been written since the pod last moved. A
	// Job's pod also keeps conditions of other types, for ExitRule.Conditions.
	Conditions []PodCondition `json:"conditions,omitempty"`
	// AwaitsGates means that only closed readiness gates keep the pod from being Ready.
	AwaitsGates bool `json:"awaitsGates,omitempty"`

	// Resize is nil unless [Pods.Resize] has been called for the pod.
	Resize *ResizeStatus `json:"resize,omitempty"`
	// Pause is nil unless [Pods.Pause] has been called for the pod. Do not modify what it points to.
	Pause *PauseStatus `json:"pause,omitempty"`

	// HostAddrs has, for each of Pod.HostPorts, the address and port at which clients reach the pod, or the zero value
	// if that host port leads nowhere. Use [Pod.HostAddr] to find one.
	HostAddrs []netip.AddrPort `json:"hostAddrs,omitempty"`

	// Written identifies the manifest from which the pod was made, if the pod was put as a result of [PodFromManifest].
	// The value is opaque.
	Written string `json:"written,omitempty"`

	// Aborted means that the pod of a Job with Memory.CountsAborted was deleted before it had finished, and not because
	// the Job wanted fewer pods. The row stays at least until the pod is Counted, which it is once a plan has it in
	// Changes.Delete.
	Aborted bool `json:"aborted,omitempty"`
	Counted bool `json:"counted,omitempty"`

	// Taken is nil unless [Table.Take] has taken the pod out of a set.
	Taken *Taken `json:"taken,omitempty"`

	// Room is "Released" if a finished pod has given up its requests, except that for disk, because its save has
	// failed. It is "Wanted" while [Pods.Restart] waits to get them back, and otherwise empty.
	Room string `json:"room,omitempty"`

	// Restored is set from a restore of the cluster until a pod with KeepFiles is restarted. Files that a node has from
	// this placement on are newer than those that the row leads to, and replace them.
	Restored uint64 `json:"restored,omitempty"`

	// AwaitsStartup means that the main container runs, and has yet to pass its PostStart hook or its Startup probe.
	AwaitsStartup bool `json:"awaitsStartup,omitempty"`
	// Outcome is set once a pod that is deleted or evicted has stopped, just before the pod leaves its node. Outcome is
	// Succeeded if all containers but the sidecars have exited with 0, and otherwise Failed. Phase does not follow,
	// since the pod's work may not be done, unless the row of a deleted pod stays.
	Outcome Phase `json:"outcome,omitempty"`
}

// stored: v0.4.0. PodStatus.Cause is empty for a message of that release or an earlier one.
// stored: v0.2.0. A node of that release or an earlier one does not maintain PodStatus.ReadyFor.

// Exit is how a run of a pod ended.
type Exit struct {
	Code    int       `json:"code"` // 0: success; for a process that a signal ended, 128 plus the signal
	Message string    `json:"message,omitempty"`
	Time    time.Time `json:"time"`
	// Reason is one word that explains the exit beyond its code, such as "OOMKilled". The word comes from the method
	// ExitReason() string of Run's error.
	Reason string `json:"reason,omitempty"`
	// Started is when the run began, to the second.
	Started time.Time `json:"started,omitzero"`
	// TerminationMessage is the message that the container wrote about its exit, at most 4 KiB: see
	// Pod.TerminationMessagePath.
	TerminationMessage string `json:"output,omitempty"`
	// Cause is a code for what Message says, as in [PodStatus].
	Cause string `json:"cause,omitempty"`
	// Final says whether the container stays ended, or runs again on its node. Final is nil if the node has not said
	// so.
	Final *bool `json:"final,omitempty"`
}

// stored: v0.4.0. A node of that release or an earlier one never sets Final.

// Restart says after which exits a pod is run again on the same node, after Pod.Backoff.
type Restart string

// The restart policies.
const (
	Always    Restart = "Always"
	OnFailure Restart = "OnFailure"
	Never     Restart = "Never"
)

// Stop tells a pod's node to stop the pod. The pod's row stays until the pod has stopped, because the pod still holds
// an address and resources.
type Stop string

// The values of Stop say what happens once the pod has stopped.
const (
	Delete Stop = "Delete" // its row is removed
	Move   Stop = "Move"   // it is rescheduled
	Fail   Stop = "Fail"   // it stays as Failed: its Job has failed after it has run, or it has KeepFiles
	Save   Stop = "Save"   // it is saved, and leaves its node: see [Pods.Save]
)

// Phase is the stage that a pod has reached in its life cycle.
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

// Probe checks a running pod periodically. Set at most one of TCP, HTTP and Command. If none is set, the check is the
// node's cluster.Config.Probe.
type Probe struct {
	TCP  bool   `json:"tcp,omitempty"`  // Port accepts a connection
	HTTP string `json:"http,omitempty"` // a GET of this path on Port has a status from 200 to 399
	// Command passes if the command exits with 0. The runner must be able to execute commands, as cluster.Processes is.
	Command []string          `json:"command,omitempty"`
	Port    string            `json:"port,omitempty"`  // a port's name or number; default: the pod's first TCP port
	HTTPS   bool              `json:"https,omitempty"` // the certificate is not verified
	Headers map[string]string `json:"headers,omitempty"`
	// Host is "127.0.0.1" or "::1", for a pod that listens only there. Host has an effect only with HostNetwork.
	// Default: the pod's address.
	Host string `json:"host,omitempty"`
	// GRPC is used together with TCP, and names a gRPC service. The probe passes if Port answers gRPC's health check
	// for that service with SERVING, without TLS. new("") checks the whole server.
	GRPC *string `json:"grpc,omitempty"`
	// MissingPort lets Port be a name that none of the pod's ports has, as Kubernetes' API does. Each check then fails.
	MissingPort bool `json:"missingPort,omitempty"`

	Delay time.Duration `json:"delay,omitempty"` // before the first check; default none
	// Period is the time between two checks. A pod that has not been ready yet is checked more often. Default 10 s.
	Period    time.Duration `json:"period,omitempty"`
	Timeout   time.Duration `json:"timeout,omitempty"`   // default 1 s
	Failures  int           `json:"failures,omitempty"`  // in a row, for the probe to fail; default 3
	Successes int           `json:"successes,omitempty"` // in a row, for a readiness probe to pass; default 1
	// Grace is how long a container may take to stop after its liveness or startup probe has failed. Default:
	// Pod.Grace.
	Grace time.Duration `json:"grace,omitempty"`
}

// The labels that a set gives its pods.
const (
	LabelSet      = "clusterparts.github.io/set"         // the set's name, shortened if it has over 63 characters
	LabelPodName  = "statefulset.kubernetes.io/pod-name" // in a StatefulSet
	LabelPodIndex = "apps.kubernetes.io/pod-index"       // in a StatefulSet and an indexed Job: Origin.Index
)

// AnnotationStayOnNode sets Pod.StayOnNode on the pod or pod template of a manifest. Its value is "true" or "false".
const AnnotationStayOnNode = "clusterparts.github.io/stay-on-node"

// AnnotationAtMostOne sets Pod.AtMostOne on the pod or pod template of a manifest. Its value is "true" or "false".
const AnnotationAtMostOne = "clusterparts.github.io/at-most-one"

// AnnotationReapOrphans sets Pod.ReapOrphans on the pod or pod template of a manifest. Its value is "true" or "false".
const AnnotationReapOrphans = "clusterparts.github.io/reap-orphans"

// TaintOutOfService is the key of the taint with which an operator states that a node is switched off, as in
// Kubernetes. All pods then leave the node once it is Lost, even while evictions are paused.
const TaintOutOfService = "node.kubernetes.io/out-of-service"

// WaitsForNode reports whether the pod is replaced only after its node has confirmed that the pod has stopped. That
// holds for the unfinished pods of a StatefulSet in Tables.Manifests, unless the pods have AtMostOne. If the node does
// not answer, such a pod waits until the node is back, is forgotten or has [TaintOutOfService], or until the pod is
// deleted with a grace period of 0. A pod that a StatefulSet has left for adoption waits too.
func (p *Pod) WaitsForNode() bool {
	isOfManifest := strings.HasPrefix(p.Owner, manifestPrefix)
	isStateful := p.Origin.Kind == StatefulSet && isOfManifest || p.Adoptable && p.Labels[LabelPodName] == p.Name
	return isStateful && !p.AtMostOne && !p.Finished()
}

// Key returns namespace/name.
func (p Pod) Key() string { return p.Namespace + "/" + p.Name }

// UID returns the pod's identifier in Kubernetes' API and in the field metadata.uid. A pod that moves gets a new UID.
func (p Pod) UID() string {
	text := strconv.AppendInt([]byte(p.Key()), p.Status.Created.UnixNano(), 10)
	if p.Status.Serial != 0 { // a pod of an earlier version keeps the one that it knows
		text = strconv.AppendUint(append(text, ' '), p.Status.Serial, 10)
	}
	sum := sha256.Sum256(text)
	h := hex.EncodeToString(sum[:16])
	return h[:8] + "-" + h[8:12] + "-" + h[12:16] + "-" + h[16:20] + "-" + h[20:]
}

// Finished reports whether the pod has succeeded or failed, and will not run again without [Pods.Restart].
func (p Pod) Finished() bool { return p.Status.Phase == Succeeded || p.Status.Phase == Failed }

// GracePeriod returns Grace, or its default.
func (p Pod) GracePeriod() time.Duration { return cmp.Or(p.Grace, 30*time.Second) }

// PlacementFence returns a condition that holds for as long as this placement of the pod lasts. A write with the
// condition in raftstore.If fails with raftstore.ErrConflict and raftstore.ErrLost once the pod has been moved or
// removed, even if this copy of the pod has not noticed yet.
func (p Pod) PlacementFence() raftstore.Cond { return placementFence(p.Key(), p.Status.Placement) }

func placementFence(key string, placement uint64) raftstore.Cond {
	return raftstore.Cond{
		Key:     placementPrefix + key,
		Field:   raftstore.Value,
		Bytes:   strconv.AppendUint(nil, placement, 10),
		IsFence: true,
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
		Requests:        p.reservedRequests(),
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
		HostPorts:       p.occupiedHostPorts(),
		Share:           p.Share,
		Claims:          p.Claims,
		PreferNodes:     p.PreferNodes,
		PreferPods:      p.PreferPods,
		Terminating:     p.Status.Stop != "" && !p.HoldsFiles(),
		Finished:        p.Finished() && !p.HoldsFiles(),
	}

	if out.Node == "" {
		out.Node = p.Status.Nomination.Node
	}
	if out.Node != "" {
		out.Started = p.Status.Created
		out.Share.Device = p.Status.Device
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

// ForNetwork returns the pod as packages service, dns and netpolicy see it, if the pod has addresses of its own.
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
	} else if p.Subdomain != "" && p.Hostname != "" {
		out.Hostname, out.Subdomain = p.Hostname, p.Subdomain
	}

	return out
}
