# The headers that nginx sets or removes in each request to a gateway. Without them, clients could forge their address.

# For proxy_pass.
proxy_set_header Host $client_host;
proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
proxy_set_header X-Forwarded-Proto $client_scheme;
proxy_set_header X-Forwarded-Host $http_host;
proxy_set_header TE $http_te;
proxy_set_header Upgrade $http_upgrade;
proxy_set_header Connection $connection_header;

# For grpc_pass.
grpc_set_header Host $http_host;
grpc_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
grpc_set_header X-Forwarded-Proto $client_scheme;
grpc_set_header X-Forwarded-Host $http_host;

include /etc/nginx/conf.d/remove-headers.inc;
