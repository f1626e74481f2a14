# For an nginx of your own that reads HTTP, see docs/operate/load-balancer.md. Docker Compose does not use this file.
# It removes the headers that the gateway accepts from a trusted proxy, so that clients cannot forge them.
#
# Include this file for each location that leads to the gateway, and set X-Forwarded-For, X-Forwarded-Proto and
# X-Forwarded-Host in the same block: nginx inherits no proxy_set_header or grpc_set_header into a block that has one.
# nginx removes headers only by name, so add any other X-Forwarded-* that your application trusts.
#
# The name does not end in .conf, because nginx would load it from conf.d for all servers.

# For proxy_pass.
proxy_set_header X-Forwarded-Port "";
proxy_set_header X-Forwarded-Prefix "";
proxy_set_header X-Forwarded-Path "";
proxy_set_header X-Forwarded-Protocol "";
proxy_set_header X-Forwarded-Scheme "";
proxy_set_header X-Forwarded-Server "";
proxy_set_header X-Forwarded-Ssl "";
proxy_set_header X-Forwarded-Uri "";
proxy_set_header X-Original-Host "";
proxy_set_header X-Original-URI "";
proxy_set_header X-Original-URL "";
proxy_set_header X-Rewrite-URL "";
proxy_set_header X-Script-Name "";
proxy_set_header Script-Name "";
proxy_set_header Path-Info "";
proxy_set_header SCRIPT_NAME "";
proxy_set_header PATH_INFO "";
proxy_set_header X-Envoy-Original-Path "";
proxy_set_header X-Ingress-Path "";
proxy_set_header X-Invoke-Path "";
proxy_set_header X-Matched-Path "";
proxy_set_header X-Host "";
proxy_set_header X-HTTP-Host-Override "";
proxy_set_header X-Scheme "";
proxy_set_header X-Url-Scheme "";
proxy_set_header X-ARR-SSL "";
proxy_set_header Front-End-Https "";
proxy_set_header CF-Visitor "";
proxy_set_header CloudFront-Forwarded-Proto "";
proxy_set_header X-Forwarded-Method "";
proxy_set_header X-Forwarded-User "";
proxy_set_header X-Forwarded-Email "";
proxy_set_header X-Forwarded-Groups "";
proxy_set_header X-Forwarded-Preferred-Username "";
proxy_set_header X-Forwarded-Client-Cert "";

# For grpc_pass.
grpc_set_header X-Forwarded-Port "";
grpc_set_header X-Forwarded-Prefix "";
grpc_set_header X-Forwarded-Path "";
grpc_set_header X-Forwarded-Protocol "";
grpc_set_header X-Forwarded-Scheme "";
grpc_set_header X-Forwarded-Server "";
grpc_set_header X-Forwarded-Ssl "";
grpc_set_header X-Forwarded-Uri "";
grpc_set_header X-Original-Host "";
grpc_set_header X-Original-URI "";
grpc_set_header X-Original-URL "";
grpc_set_header X-Rewrite-URL "";
grpc_set_header X-Script-Name "";
grpc_set_header Script-Name "";
grpc_set_header Path-Info "";
grpc_set_header SCRIPT_NAME "";
grpc_set_header PATH_INFO "";
grpc_set_header X-Envoy-Original-Path "";
grpc_set_header X-Ingress-Path "";
grpc_set_header X-Invoke-Path "";
grpc_set_header X-Matched-Path "";
grpc_set_header X-Host "";
grpc_set_header X-HTTP-Host-Override "";
grpc_set_header X-Scheme "";
grpc_set_header X-Url-Scheme "";
grpc_set_header X-ARR-SSL "";
grpc_set_header Front-End-Https "";
grpc_set_header CF-Visitor "";
grpc_set_header CloudFront-Forwarded-Proto "";
grpc_set_header X-Forwarded-Method "";
grpc_set_header X-Forwarded-User "";
grpc_set_header X-Forwarded-Email "";
grpc_set_header X-Forwarded-Groups "";
grpc_set_header X-Forwarded-Preferred-Username "";
grpc_set_header X-Forwarded-Client-Cert "";
