package nodestats

import (
	"github.com/clusterparts/clusterparts/cluster/internal/base/evictions"
	"github.com/clusterparts/clusterparts/internal/exposition"
)

// writeNodeMetrics writes /metrics. A kubelet's series about its own workings, such as its polls of the container
// runtime, have no meaning here.
func (h *handler) writeNodeMetrics(t *exposition.Text, s *Summary) {
	pods, containers := 0, 0
	for _, p := range s.Pods {
		pods += min(len(p.Containers), 1)
		containers += len(p.Containers)
	}

	t.Single("kubelet_node_name", gauge, "The name of the node.", exposition.NewLabels("node", s.Node), 1)
	t.Single("kubelet_active_pods", gauge, "Pods that are placed on the node and have not finished.", `static=""`,
		float64(len(s.Pods)))
	t.Single("kubelet_running_pods", gauge, "Pods with a running container.", "", float64(pods))
	t.Single("kubelet_running_containers", gauge, "Containers that run.", `container_state="running"`,
		float64(containers))

	// Each series is there from the start, or a rate would miss the first eviction.
	t.Begin("kubelet_evictions", counter, "Pods that the node has evicted, by what was short or over its limit.")
	for _, signal := range evictions.Names() {
		t.Add(exposition.NewLabels("eviction_signal", signal), float64(s.Evictions[signal]))
	}

	writeClaims(t, s)

	t.Begin("kubelet_container_log_filesystem_used_bytes", gauge, "Bytes of a container's log.")
	for _, p := range s.Pods {
		for _, c := range p.Containers {
			if c.Log != nil {
				t.Add(labelContainer(&p, &c).With("uid", p.UID), float64(c.Log.Bytes))
			}
		}
	}

	if h.cfg.KubernetesVersion != "" {
		t.AddKubernetesBuild(h.cfg.KubernetesVersion)
	}
	t.AddProcess()
}

func labelContainer(p *Pod, c *Container) exposition.Labels {
	return exposition.NewLabels("container", c.Name, "namespace", p.Namespace, "pod", p.Name)
}

// writeClaims writes each claim once, however many pods use it.
func writeClaims(t *exposition.Text, s *Summary) {
	var series []labelled[Volume]
	seen := map[exposition.Labels]bool{}
	for _, p := range s.Pods {
		for i, v := range p.Volumes {
			labels := exposition.NewLabels("namespace", p.Namespace, "persistentvolumeclaim", v.Claim)
			if v.Claim != "" && !seen[labels] {
				seen[labels] = true
				series = append(series, labelled[Volume]{labels, &p.Volumes[i]})
			}
		}
	}

	writeMetrics(t, []metric[Volume]{
		{"kubelet_volume_stats_capacity_bytes", gauge, "Size of the volume.", func(v *Volume) float64 { return float64(v.Capacity.Bytes) }},
		{"kubelet_volume_stats_available_bytes", gauge, "Bytes that can still be written.", func(v *Volume) float64 { return float64(v.Available.Bytes) }},
		{"kubelet_volume_stats_used_bytes", gauge, "Bytes in use.", func(v *Volume) float64 { return float64(v.Used.Bytes) }},
		{"kubelet_volume_stats_inodes", gauge, "Inodes of the volume.", func(v *Volume) float64 { return float64(v.Capacity.Inodes) }},
		{"kubelet_volume_stats_inodes_free", gauge, "Free inodes.", func(v *Volume) float64 { return float64(v.Available.Inodes) }},
		{"kubelet_volume_stats_inodes_used", gauge, "Inodes in use.", func(v *Volume) float64 { return float64(v.Used.Inodes) }},
	}, series)
}

// writeResourceMetrics writes /metrics/resource. metrics-server makes its rates from the times of the samples.
func writeResourceMetrics(t *exposition.Text, s *Summary) {
	var pods, containers []labelled[Figures]

	t.Begin("container_start_time_seconds", gauge, "Start of the container, in seconds since 1970.")
	for i := range s.Pods {
		p := &s.Pods[i]
		labels := exposition.NewLabels("namespace", p.Namespace, "pod", p.Name)
		pods = append(pods, labelled[Figures]{labels, &p.Figures})

		for j := range p.Containers {
			c := &p.Containers[j]
			labels := labelContainer(p, c)
			containers = append(containers, labelled[Figures]{labels, &c.Figures})
			t.Add(labels, float64(c.Started.Unix()))
		}
	}

	t.Single("resource_scrape_error", gauge, "1 if the figures could not be read.", "", 0)

	t.Millis = s.Time.UnixMilli()
	writeUse(t, "node", []labelled[Figures]{{"", &s.Machine.Figures}})
	writeUse(t, "pod", pods)
	writeUse(t, "container", containers)
}

func writeUse(t *exposition.Text, subject string, series []labelled[Figures]) {
	t.Begin(subject+"_cpu_usage_seconds_total", counter, "Processor time of the "+subject+".")
	for _, s := range series {
		if s.part.CPU != nil {
			t.Add(s.labels, s.part.CPU.Total.Seconds())
		}
	}

	t.Begin(subject+"_memory_working_set_bytes", gauge, "Working set of the "+subject+".")
	for _, s := range series {
		if s.part.Memory != nil {
			t.Add(s.labels, float64(s.part.Memory.WorkingSet))
		}
	}
}

// writeProbeMetrics writes /metrics/probes.
func writeProbeMetrics(t *exposition.Text, s *Summary) {
	t.Begin("prober_probe_total", counter, "Checks of a container's probe, by their result.")
	for _, p := range s.Pods {
		for _, c := range p.Containers {
			write := func(kind string, counts ProbeCounts) {
				if counts != (ProbeCounts{}) {
					labels := labelContainer(&p, &c).With("pod_uid", p.UID, "probe_type", kind)
					t.Add(labels+`,result="successful"`, float64(counts.Passed))
					t.Add(labels+`,result="failed"`, float64(counts.Failed))
				}
			}

			write("Startup", c.Startup)
			write("Liveness", c.Liveness)
			write("Readiness", c.Readiness)
		}
	}
}
