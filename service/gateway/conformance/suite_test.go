package conformance

import (
	"flag"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/gateway-api/apis/v1alpha2"
	"sigs.k8s.io/gateway-api/conformance"
	reportv1 "sigs.k8s.io/gateway-api/conformance/apis/v1"
	"sigs.k8s.io/gateway-api/conformance/tests"
	"sigs.k8s.io/gateway-api/conformance/utils/config"
	"sigs.k8s.io/gateway-api/conformance/utils/flags"
	"sigs.k8s.io/gateway-api/conformance/utils/suite"
	"sigs.k8s.io/gateway-api/pkg/features"
)

func TestConformance(t *testing.T) {
	requireNamespace(t)
	options := connectSuite(t, startCluster(t))
	options.ConfigurableOptions = suite.ConfigurableOptions{
		GatewayClassName:     className,
		CleanupTestResources: true,
		ConformanceProfiles: []suite.ConformanceProfileName{
			suite.GatewayHTTPConformanceProfileName, suite.GatewayGRPCConformanceProfileName,
			suite.GatewayTLSConformanceProfileName,
			suite.GatewayTCPConformanceProfileName, suite.GatewayUDPConformanceProfileName,
		},
		SupportedFeatures: sets.List(claimedFeatures()),
		SkipTests:         statusWriterTests,
		UsableNetworkAddresses: []gatewayv1.GatewaySpecAddress{
			{Type: new(gatewayv1.IPAddressType), Value: usableAddress},
		},
		UnusableNetworkAddresses: []gatewayv1.GatewaySpecAddress{
			{Type: new(gatewayv1.IPAddressType), Value: unusableAddress},
		},
		TimeoutConfig: suiteTimeouts(),
		Implementation: reportv1.Implementation{
			Organization: "clusterparts", Project: "clusterparts", Version: "main",
			URL:     "https://github.com/clusterparts/clusterparts",
			Contact: []string{"https://github.com/clusterparts/clusterparts/issues"},
		},
	}

	checkAdvertisedFeatures(t, options.Client)
	flags.ApplyAll(&options.ConfigurableOptions) // -report-output, -debug and the suite's other flags
	if options.RunTest == "" && !strings.Contains(flag.Lookup("test.run").Value.String(), "/") {
		requireAllTestsRun(t, &options)
	}

	conformance.RunConformanceWithOptions(t, options)
}

// statusWriterTests check that a write of status keeps the entries of other controllers. That is up to the program
// that has a client of Kubernetes, so here they would test only the harness.
var statusWriterTests = []string{
	tests.BackendTLSPolicyPreserveForeignStatus.ShortName,
	tests.GatewayPreserveForeignConditions.ShortName,
	tests.HTTPRoutePreserveForeignStatus.ShortName,
}

// unsupportedFeatures are those of a gateway that are not claimed. The README has the reasons.
var unsupportedFeatures = []features.FeatureName{
	features.SupportGatewayInfrastructure,
	features.SupportClusterTrustBundle,
	features.SupportGatewayAddressRoutability,
	features.SupportGatewayAddressRoutabilityCluster,
	features.SupportGatewayListenerFilters,
	features.SupportGatewayRouteHostnameIntersectionPrecedence,
	features.SupportHTTPRouteExternalAuth,
	features.SupportHTTPRouteExternalAuthForwardBody,
	features.SupportHTTPRouteExternalAuthHTTP,
}

func claimedFeatures() suite.FeaturesSet {
	mesh := features.SetsToNamesSet(features.MeshCoreFeatures, features.MeshExtendedFeatures)
	return features.SetsToNamesSet(features.AllFeatures).Difference(mesh).Delete(unsupportedFeatures...)
}

// checkAdvertisedFeatures compares the GatewayClass's status with what is tested here. The API asks for sorted names.
func checkAdvertisedFeatures(t *testing.T, c client.Client) {
	t.Helper()
	var class gatewayv1.GatewayClass
	require.NoError(t, c.Get(t.Context(), client.ObjectKey{Name: className}, &class))
	var advertised []features.FeatureName
	for _, feature := range class.Status.SupportedFeatures {
		advertised = append(advertised, features.FeatureName(feature.Name))
	}
	require.Equal(t, sets.List(claimedFeatures()), advertised, "status.supportedFeatures")
}

// requireAllTestsRun fails t for each test that is skipped or left out, since the suite passes all the same.
func requireAllTestsRun(t *testing.T, options *suite.ConformanceOptions) {
	var ran sync.Map
	options.Hook = func(t *testing.T, test suite.ConformanceTest, _ *suite.ConformanceTestSuite) {
		if !t.Skipped() {
			ran.Store(test.ShortName, true)
		}
	}

	t.Cleanup(func() { // after the parallel tests
		var missing []string
		wanted := 0
		for _, test := range tests.ConformanceTests {
			if !claimedFeatures().HasAll(test.Features...) || slices.Contains(statusWriterTests, test.ShortName) {
				continue
			}
			wanted++
			if _, ok := ran.Load(test.ShortName); !ok {
				missing = append(missing, test.ShortName)
			}
		}

		t.Logf("%d of the suite's %d tests ran", wanted-len(missing), len(tests.ConformanceTests))
		if len(missing) > 0 {
			t.Errorf("%d tests did not run: %v", len(missing), missing)
		}
	})
}

// suiteTimeouts are the suite's own, with faster polling. Its waits of several minutes, meant for cloud load balancers,
// are cut so that a failure is reported before go test gives up.
func suiteTimeouts() config.TimeoutConfig {
	c := config.DefaultTimeoutConfig()
	c.DefaultPollInterval = 10 * time.Millisecond
	for _, wait := range []*time.Duration{
		&c.GatewayMustHaveAddress, &c.GatewayMustHaveCondition, &c.ListenerSetMustHaveCondition, &c.GWCMustBeAccepted,
		&c.NamespacesMustBeReady,
	} {
		*wait = time.Minute
	}
	return c
}

// connectSuite returns options that hold only the clients of the cluster's API server.
func connectSuite(t *testing.T, c *cluster) suite.ConformanceOptions {
	t.Helper()
	types := runtime.NewScheme()
	builder := runtime.NewSchemeBuilder(scheme.AddToScheme, apiextensionsv1.AddToScheme, gatewayv1.Install,
		v1alpha2.Install)
	require.NoError(t, builder.AddToScheme(types))
	options := suite.ConformanceOptions{
		RestConfig: &rest.Config{
			Host:          c.url,
			QPS:           -1,
			ContentConfig: rest.ContentConfig{ContentType: runtime.ContentTypeJSON},
		},
		ClientOptions: client.Options{Scheme: types, Mapper: newRESTMapper(c.store.kinds)},
	}

	var err error
	options.Client, err = client.New(options.RestConfig, options.ClientOptions)
	require.NoError(t, err)
	options.Clientset, err = kubernetes.NewForConfig(options.RestConfig)
	require.NoError(t, err)
	return options
}
