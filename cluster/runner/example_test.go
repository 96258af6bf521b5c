package runner_test

import (
	"fmt"
	"log"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// No test here may import cluster: go test would compile all that lies between the two packages a second time.

// A runner that starts a program takes the variables and the command from Environ, and hides the pod's values in
// errors.
func ExampleRunning_Environ() {
	r := runner.Running{Pod: workload.Pod{
		Name:    "web-0",
		Command: []string{"serve", "--name=$(POD_NAME)", "--db=$(DATABASE)"},
		Env:     map[string]string{"PASSWORD": "swordfish", "DATABASE": "app:$(PASSWORD)@db"},
	}}

	env, err := r.Environ(map[string]string{"PATH": "/bin"})
	if err != nil {
		log.Fatal(err)
	}

	command, err := env.Expand(r.Command)
	if err != nil {
		log.Fatal(err)
	}

	fmt.Println(env.Entries())
	fmt.Println(command)
	fmt.Println(env.Hide("the password swordfish is wrong"))
	// Output:
	// [DATABASE=app:swordfish@db PASSWORD=swordfish PATH=/bin]
	// [serve --name=web-0 --db=app:swordfish@db]
	// the password $(PASSWORD) is wrong
}
