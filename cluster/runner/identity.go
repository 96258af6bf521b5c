package runner

// Identity tells the node what a run is made of, and where the kernel keeps the run's figures. Each field may be empty.
type Identity struct {
	// ImageID names the image by its content, such as "docker.io/library/redis@sha256:…". The pod's status shows
	// ImageID. At most 512 bytes.
	ImageID string
	// Cgroup has the processes of this run and no others. Cgroup is a path from the root of the cgroups, such as
	// "/app/web", and the same in each hierarchy of version 1. cluster.Node.Summary reads the cgroup. Without one, the
	// summary has only what [Running.MeasureWith] reports.
	Cgroup string
	// PodCgroup is the cgroup of the whole pod, which contains Cgroup and outlasts the run.
	PodCgroup string
}

// Identify gives the node the identity of this run. The call is optional, and comes before [Agent.Started].
func (r Running) Identify(id Identity) {
	if agent, fromNode := r.Agent.(interface{ Identify(Identity) }); fromNode {
		agent.Identify(id)
	}
}
