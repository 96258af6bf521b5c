package orchestrator_test

import (
	"flag"
	"os"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/need"
)

var dockerPackages = flag.String("docker", "",
	"a `directory` into which Debian's packages docker.io and containerd are unpacked, to push with docker")

// confineDocker lays the packages over the machine's files, and hides what dockerd could change outside it.
const confineDocker = `
mount -t tmpfs tmpfs /sys/fs/cgroup
mount -t tmpfs tmpfs /opt
mount --bind -o ro /proc/sys /proc/sys
for dir in etc usr; do
	mkdir /run/$dir /run/$dir.work
	mount -t overlay overlay -o "lowerdir=$packages/$dir:/$dir,upperdir=/run/$dir,workdir=/run/$dir.work" /$dir
done`

// startDockerd starts a daemon that can store and push images, but runs no container.
const startDockerd = `exec /usr/sbin/dockerd --data-root /var/lib/docker --storage-driver vfs --bridge none \
	--iptables=false --ip-forward=false --ip-masq=false`

func TestRunbookPushWithDocker(t *testing.T) {
	if *dockerPackages == "" {
		t.Skip("it runs nightly, with -docker")
	}
	need.Programs(t, "skopeo", "kubectl")

	machines := bootMachines(t, "s1", "ci")
	server, client := machines[0], machines[1]
	server.start("orchestrator up")
	server.Env = append(server.Env, "KUBECONFIG="+server.Kubeconfig())

	client.succeeds("packages='"+*dockerPackages+"'"+confineDocker, "")
	log := must(os.Create(client.Log))
	defer log.Close()

	must(client.Start(client.ctx, nil, log, "sh", "-c", startDockerd))
	client.awaits("docker version", "Server:")

	// The first section makes the role and the token.
	client.saveImages("app.tar", namedImage{Image: toolImage(t, "app")})
	openRunbook(t, workloadsPage, "Push with skopeo or docker", machines...).follow()

	client.succeeds(`mkdir -p root/bin && cp "$(command -v busybox)" root/bin/ && echo from docker >root/text
		tar -C root -c . | docker import - app:2`, "sha256:")
	openRunbook(t, workloadsPage, "Log in with docker", machines...).follow()

	server.succeeds("kubectl run pushed --image registry.cluster.local/team/app:2 --restart Never -- busybox cat /text"+
		" && kubectl wait --for 'jsonpath={.status.phase}=Succeeded' --timeout 5m pod/pushed && kubectl logs pushed",
		"\nfrom docker")

	// Another repository mounts the layer, and one outside the role refuses it.
	const push = "docker tag app:2 10.0.0.1:6443/$name && docker push 10.0.0.1:6443/$name"
	client.succeeds("name=team/other:1; "+push, "Mounted from team/app")
	client.fails("name=app:1; "+push, "denied")
	client.succeeds("docker rmi -f $(docker images -q | sort -u) && docker pull 10.0.0.1:6443/team/app:2", "Downloaded")
}
