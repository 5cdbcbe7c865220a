#!/usr/bin/env perl
# A lost update: cas asks the store what it holds, and writes. Two of them at once see the same value, and both succeed.
use strict;
use JSON::PP;
$| = 1;

my ($me, %asked, $number);

sub send_to { my ($dest, %body) = @_; print encode_json({src => $me, dest => $dest, body => \%body}), "\n" }

sub ask {    # the store lin-kv, and do something with its answer
    my ($then, %body) = @_;
    $asked{++$number} = $then;
    send_to("lin-kv", %body, msg_id => $number);
}

while (<STDIN>) {
    my $message = decode_json($_);
    my ($src, %body) = ($message->{src}, %{$message->{body}});
    my $answer = sub { my %reply = %{$_[0]}; send_to($src, %reply, in_reply_to => $body{msg_id}) };
    if ($body{type} eq "init") {
        $me = $body{node_id};
        $answer->({type => "init_ok"});
    } elsif ($body{in_reply_to}) {
        delete($asked{$body{in_reply_to}})->(\%body);
    } elsif ($body{type} eq "cas") {
        ask(sub {
            my $held = $_[0];
            return $answer->($held) if $held->{type} eq "error";
            return $answer->({type => "error", code => 22}) if $held->{value} != $body{from};
            ask(sub { $answer->({type => "cas_ok"}) }, type => "write", key => $body{key}, value => $body{to});
        }, type => "read", key => $body{key});
    } else {
        ask($answer, %body);
    }
}
