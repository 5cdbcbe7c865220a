#!/usr/bin/env perl
# A store with lost updates: cas is a read followed by a write, so two concurrent calls can both succeed.
use strict;
use JSON::PP;
$| = 1;

my ($node_id, %callbacks, $msg_id);

sub send_to { my ($dest, %body) = @_; print encode_json({src => $node_id, dest => $dest, body => \%body}), "\n" }

sub call_store {    # Send a request to the lin-kv service, and pass the reply to a callback.
    my ($callback, %body) = @_;
    $callbacks{++$msg_id} = $callback;
    send_to("lin-kv", %body, msg_id => $msg_id);
}

while (<STDIN>) {
    my $message = decode_json($_);
    my ($src, %body) = ($message->{src}, %{$message->{body}});
    my $respond = sub { my %reply = %{$_[0]}; send_to($src, %reply, in_reply_to => $body{msg_id}) };
    if ($body{type} eq "init") {
        $node_id = $body{node_id};
        $respond->({type => "init_ok"});
    } elsif ($body{in_reply_to}) {
        delete($callbacks{$body{in_reply_to}})->(\%body);
    } elsif ($body{type} eq "cas") {
        call_store(sub {
            my $current = $_[0];
            return $respond->($current) if $current->{type} eq "error";
            return $respond->({type => "error", code => 22}) if $current->{value} != $body{from};
            call_store(sub { $respond->({type => "cas_ok"}) }, type => "write", key => $body{key}, value => $body{to});
        }, type => "read", key => $body{key});
    } else {
        call_store($respond, %body);
    }
}
