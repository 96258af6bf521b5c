//go:build deps

package apiserver

import (
	_ "github.com/go-jose/go-jose/v4/jwt"
	_ "github.com/google/gnostic-models/openapiv2"
	_ "github.com/gorilla/websocket"
	_ "golang.org/x/time/rate"
	_ "k8s.io/api/admission/v1"
	_ "k8s.io/api/authorization/v1"
	_ "k8s.io/apiextensions-apiserver/pkg/apiserver/schema/cel"
	_ "k8s.io/apiextensions-apiserver/pkg/apiserver/schema/listtype"
	_ "k8s.io/apiextensions-apiserver/pkg/apiserver/schema/pruning"
	_ "k8s.io/client-go/dynamic"
	_ "k8s.io/client-go/tools/cache"
	_ "k8s.io/client-go/tools/clientcmd"
	_ "k8s.io/client-go/tools/portforward"
	_ "k8s.io/client-go/tools/remotecommand"
	_ "k8s.io/kube-openapi/pkg/validation/validate"
	_ "k8s.io/streaming/pkg/httpstream/spdy"
	_ "k8s.io/streaming/pkg/httpstream/wsstream"
)
