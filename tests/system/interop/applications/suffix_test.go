package applications

import (
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// railsApp has the default routes of Rails for users below /api. Each action responds with "protected".
const railsApp = `
require "action_controller"
require "webrick"
require "rack/handler/webrick"

class UsersController < ActionController::API
  def index = render(plain: "protected")
  def create = render(plain: "protected")
end

routes = ActionDispatch::Routing::RouteSet.new
routes.draw { scope("api") { resources :users, only: [:index, :create] } }
Rack::Handler::WEBrick.run(routes, Host: "127.0.0.1", Port: ARGV[0])
`

// restFrameworkApp is like railsApp, with the default router of Django REST framework.
const restFrameworkApp = `
from django.conf import settings
from django.core.wsgi import get_wsgi_application

settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="test", REST_FRAMEWORK={
    "UNAUTHENTICATED_USER": None,
    "DEFAULT_AUTHENTICATION_CLASSES": [],
    "DEFAULT_RENDERER_CLASSES": ["rest_framework.renderers.JSONRenderer"],
})
application = get_wsgi_application()

from django.urls import include, path
from rest_framework import response, routers, viewsets

class Users(viewsets.ViewSet):
    def list(self, request, format=None):
        return response.Response("protected")
    create = list

router = routers.DefaultRouter()
router.register("users", Users, basename="users")
urlpatterns = [path("api/", include(router.urls))]
`

// Each request runs a protected action if it is sent to the framework directly. The gateway must refuse it.
func TestSuffixDoesNotReachAProtectedAction(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name     string
		programs []string
		start    func(t *testing.T, dir, addr string)
		requests []string
	}{
		{
			name:     "Rails",
			programs: []string{"ruby"},
			start: func(t *testing.T, dir, addr string) {
				_, port, _ := net.SplitHostPort(addr)
				writeFile(t, filepath.Join(dir, "users.rb"), railsApp)
				start(t, dir, "ruby", "users.rb", port)
			},
			requests: []string{
				"GET /api/users.json", "POST /api/users.json", "GET /api/users.css", "GET /api/users.json/",
				"GET /api//users.json", "GET /api/users.;", "GET /api/users.a%20b",
			},
		},
		{
			name:     "Django REST framework",
			programs: []string{"django-admin", "gunicorn"},
			start: func(t *testing.T, dir, addr string) {
				writeFile(t, filepath.Join(dir, "users.py"), restFrameworkApp)
				start(t, dir, "gunicorn", "--bind", addr, "users")
			},
			requests: []string{
				"GET /api/users.json", "POST /api/users.json", "GET /api/users.json/", "GET /api/users%2Ejson",
				"GET /api%2Fusers.json",
			},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			harness.Require(t, test.name+" behind the gateway", test.programs...)
			addr := testutil.Loopback(testutil.Ports(t, 1)[0])
			test.start(t, t.TempDir(), addr)
			harness.WaitForServer(t, addr)
			node := harness.Start(t, harness.Config{Upstream: "http://" + addr, Sections: `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
  - {path: "/api/users/*", upstream: "${UPSTREAM}", auth_required: true}
`}.YAML())

			for _, request := range test.requests {
				method, path, _ := strings.Cut(request, " ")

				direct := harness.Request(t, method, "http://"+addr+path, "")
				if !strings.Contains(direct.Body, "protected") {
					t.Errorf("%s without the gateway: got %d %q, want the action", request, direct.Status, direct.Body)
				}
				harness.Request(t, method, node.URL(path), "").CheckStatus(t, request, 400)
			}
		})
	}
}
