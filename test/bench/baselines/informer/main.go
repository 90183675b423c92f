// Command informer is the baseline of the backends benchmark: a client-go informer that caches all EndpointSlices and
// does nothing else. It uses protobuf, and links no other API group.
package main

import (
	"flag"
	"log"

	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"
)

func main() {
	kubeconfig := flag.String("kubeconfig", "", "kubeconfig `file`")
	flag.Parse()
	config, err := clientcmd.BuildConfigFromFlags("", *kubeconfig)
	if err != nil {
		log.Fatal(err)
	}
	scheme := runtime.NewScheme()
	if err := discoveryv1.AddToScheme(scheme); err != nil {
		log.Fatal(err)
	}
	config.APIPath, config.GroupVersion = "/apis", &discoveryv1.SchemeGroupVersion
	config.ContentType = runtime.ContentTypeProtobuf
	config.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	config.UserAgent = "informer/1"
	client, err := rest.RESTClientFor(config)
	if err != nil {
		log.Fatal(err)
	}

	source := cache.NewListWatchFromClient(client, "endpointslices", metav1.NamespaceAll, fields.Everything())
	cache.NewSharedInformer(source, &discoveryv1.EndpointSlice{}, 0).Run(wait.NeverStop)
}
