package applications

import (
	"path/filepath"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// itemsApp is a Django project in one file. Its view deletes on DELETE, and leaves authentication to the gateway.
const itemsApp = `
from django.http import HttpResponse
from django.urls import path
from django.views import View

SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF = "test", ["*"], __name__

class Item(View):
    def delete(self, request, id):
        return HttpResponse(f"deleted {id}")

urlpatterns = [path("items/<int:id>", Item.as_view())]
`

// Django converts the method to upper case, so it would obey a "delete" that has missed the protected route for DELETE
// and taken the open one. The gateway refuses such a method with a 400.
func TestDjangoGetsNoMethodInLowerCase(t *testing.T) {
	t.Parallel()
	harness.Require(t, "Django behind the gateway", "django-admin")
	dir := t.TempDir()
	addr := testutil.Loopback(testutil.Ports(t, 1)[0])
	writeFile(t, filepath.Join(dir, "items.py"), itemsApp)
	start(t, dir, "django-admin", "runserver", "--noreload", "--pythonpath=.", "--settings=items", addr)
	harness.WaitForServer(t, addr)

	// The danger is real: asked directly, Django obeys the method in lower case.
	if resp := harness.Request(t, "delete", "http://"+addr+"/items/7", ""); resp.Body != "deleted 7" {
		t.Fatalf("without the gateway, Django answers %d and %q, so this test shows nothing", resp.Status, resp.Body)
	}

	node := harness.Start(t, harness.Config{Upstream: "http://" + addr, Sections: `
routes:
  - path: /*
    upstream: ${UPSTREAM}
  - path: /items/*
    methods: [DELETE]
    upstream: ${UPSTREAM}
    auth_required: true
`}.YAML())

	for method, want := range map[string]int{"DELETE": 401, "delete": 400, "Delete": 400} {
		t.Run(method, func(t *testing.T) {
			if resp := harness.Request(t, method, node.URL("/items/7"), ""); resp.Status != want {
				t.Errorf("%s without a token: got %d and %q, want %d", method, resp.Status, resp.Body, want)
			}
		})
	}

	// The control: a proper DELETE with a token gets through.
	resp := harness.Request(t, "DELETE", node.URL("/items/7"), "", "Authorization", "Bearer "+harness.Token(t, "ann"))
	if resp.Body != "deleted 7" {
		t.Errorf("with a token: got %d and %q, want the item deleted", resp.Status, resp.Body)
	}
}
