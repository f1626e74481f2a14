# Passes the response headers that nginx would replace, or take as instructions for itself.

# For proxy_pass.
proxy_ignore_headers X-Accel-Buffering X-Accel-Charset X-Accel-Limit-Rate X-Accel-Redirect;
proxy_pass_header Date;
proxy_pass_header Server;
proxy_pass_header X-Accel-Buffering;
proxy_pass_header X-Accel-Charset;
proxy_pass_header X-Accel-Expires;
proxy_pass_header X-Accel-Limit-Rate;
proxy_pass_header X-Accel-Redirect;

# For grpc_pass.
grpc_ignore_headers X-Accel-Buffering X-Accel-Charset X-Accel-Limit-Rate X-Accel-Redirect;
grpc_pass_header Date;
grpc_pass_header Server;
grpc_pass_header X-Accel-Buffering;
grpc_pass_header X-Accel-Charset;
grpc_pass_header X-Accel-Expires;
grpc_pass_header X-Accel-Limit-Rate;
grpc_pass_header X-Accel-Redirect;
