package orchestrator

import "strings"

// settingNames replaces the start of a library's error about one of its fields with the name of the setting that fills
// the field. Longer names come first.
var settingNames = strings.NewReplacer(
	"cluster.Config: PodNetwork.Services", "network.services",
	"cluster.Config: PodNetwork.Pods", "network.pods",
	"cluster.Config: PodNetwork.VXLAN.Mode", "network.vxlan",
	"cluster.Config: PodNetwork.MTU", "network.mtu",
	"cluster.Config: PodNetwork", "network",
	"cluster.Config: Advertise", "advertise",
	"cluster.Config: Failover", "failover",
	"cluster.Config: Labels", "labels",
	"cluster.Config: Listen", "listen",
	"cluster.Config: Taints", "taints",
	"cluster.Config: Token", "token",
	"cluster.Config: Join", "join",
	"cluster.Config: Name", "name",
	"cluster.Config: Dir", "dir",
	"joining with Config.Token", "joining",
	"cluster.Parts: Worker.Namespaces", "network.namespaces",
	"apiserver.Config: Listen", "api.listen",
	"apiserver.Config: Hosts", "api.hosts",
	"backup.Schedule: Every", "backups.every",
	"backup.Schedule: Keep", "backups.keep",
)
