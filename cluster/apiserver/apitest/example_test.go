package apitest_test

import (
	"context"
	"fmt"
	"log"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/cluster/apiserver/apitest"
)

// A Job gets its pod, and a function decides what the pod's container does. In a test, call apitest.Start(t, config)
// instead of Open and Close.
func Example() {
	const manifest = `
apiVersion: batch/v1
kind: Job
metadata: {name: migrate}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
      - {name: main, image: "shop:2", command: [migrate, --all]}
`

	env, err := apitest.Open(apitest.Config{
		Run: func(_ context.Context, c apitest.Container) error {
			fmt.Println("running", c.Image, c.Command)
			return nil // or apitest.Exit(1)
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer env.Close()

	// env.REST also configures a typed client, or controller-runtime.
	resource := schema.GroupVersionResource{Group: "batch", Version: "v1", Resource: "jobs"}
	jobs := dynamic.NewForConfigOrDie(env.REST).Resource(resource).Namespace("default")

	ctx := context.Background()
	job := &unstructured.Unstructured{}
	if err := yaml.Unmarshal([]byte(manifest), job); err != nil {
		log.Fatal(err)
	}
	if _, err := jobs.Create(ctx, job, metav1.CreateOptions{}); err != nil {
		log.Fatal(err)
	}

	watch, err := jobs.Watch(ctx, metav1.ListOptions{})
	if err != nil {
		log.Fatal(err)
	}
	defer watch.Stop()

	for event := range watch.ResultChan() {
		job := event.Object.(*unstructured.Unstructured)
		if succeeded, _, _ := unstructured.NestedInt64(job.Object, "status", "succeeded"); succeeded > 0 {
			fmt.Println("the Job has succeeded")
			break
		}
	}
	// Output:
	// running shop:2 [migrate --all]
	// the Job has succeeded
}
